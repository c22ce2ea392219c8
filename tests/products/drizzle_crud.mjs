// Drizzle: write and apply a migration with drizzle-kit, push a changed schema, and run eight concurrent clients.
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { readFileSync, writeFileSync } from 'node:fs'
import { drizzle } from 'drizzle-orm/node-postgres'
import { count, eq, relations, sql, sum } from 'drizzle-orm'
import pg from 'pg'

const FIRST = `
import { boolean, index, integer, jsonb, numeric, pgEnum, pgTable, serial, text, timestamp, uuid, varchar } from 'drizzle-orm/pg-core'
export const role = pgEnum('role', ['reader', 'writer'])
export const users = pgTable('users', {
  id: serial('id').primaryKey(),
  email: varchar('email', { length: 100 }).notNull().unique(),
  role: role('role').notNull().default('reader'),
  posts: integer('posts').notNull().default(0),
})
export const posts = pgTable('posts', {
  id: uuid('id').primaryKey().defaultRandom(),
  author: integer('author').notNull().references(() => users.id, { onDelete: 'cascade' }),
  title: text('title').notNull(),
  tags: text('tags').array().notNull().default([]),
  facts: jsonb('facts'),
  paid: numeric('paid', { precision: 8, scale: 2 }),
  created: timestamp('created', { withTimezone: true }).notNull().defaultNow(),
  // later
}, (table) => [index('posts_author').on(table.author, table.created.desc())])
`
const LATER = FIRST.replace('// later', "hidden: boolean('hidden').notNull().default(false),").replace('length: 100', 'length: 200')

for (const out of ['drizzle', 'pulled']) {
  writeFileSync(`${out}.config.js`, `export default {
    dialect: 'postgresql', schema: './schema.js', out: './${out}', dbCredentials: { url: process.env.DATABASE_URL } }`)
}
const kit = (...words) => console.log(execFileSync('drizzle-kit', words, { encoding: 'utf8' }))

writeFileSync('schema.js', FIRST)
kit('generate')
kit('migrate')
writeFileSync('schema.js', LATER)
kit('push', '--force')
kit('pull', '--config=pulled.config.js')
const pulled = readFileSync('pulled/schema.ts', 'utf8')
for (const part of ["pgEnum(\"role\", ['reader', 'writer'])", 'hidden: boolean()', 'length: 200', 'onDelete("cascade")', 'desc()']) {
  assert.ok(pulled.includes(part), `${part} is missing in ${pulled}`)
}

const schema = await import('./schema.js')
const { users, posts } = schema
const written = relations(users, ({ many }) => ({ written: many(posts) }))
const writer = relations(posts, ({ one }) => ({ writer: one(users, { fields: [posts.author], references: [users.id] }) }))
const pool = new pg.Pool({ max: 8 })
const db = drizzle(pool, { schema: { ...schema, written, writer } })

await Promise.all(Array.from({ length: 8 }, async (_, client) => {
  for (let turn = 0; turn < 10; turn++) {
    await db.transaction(async (tx) => {
      const [{ id }] = await tx.insert(users).values({ email: 'ann@example.org' })
        .onConflictDoUpdate({ target: users.email, set: { role: 'writer' } }).returning({ id: users.id })
      await tx.insert(posts).values({ author: id, title: `${client}.${turn}`, tags: ['a', 'b'], facts: { turn }, paid: '1.25' })
      await tx.update(users).set({ posts: sql`${users.posts} + 1` }).where(eq(users.id, id))
    })
  }
}))

const [total] = await db.select({ posts: users.posts, rows: count(posts.id), paid: sum(posts.paid) })
  .from(users).innerJoin(posts, eq(posts.author, users.id)).groupBy(users.id)
assert.deepEqual(total, { posts: 80, rows: 80, paid: '100.00' })
const ann = await db.query.users.findFirst({ with: { written: { orderBy: posts.title, limit: 2 } } })
assert.deepEqual(ann.written.map((post) => [post.title, post.tags, post.facts, post.hidden]), [
  ['0.0', ['a', 'b'], { turn: 0 }, false], ['0.1', ['a', 'b'], { turn: 1 }, false]])
await db.delete(users)
assert.equal(await db.$count(posts), 0)
await pool.end()
console.log('a migration applied, a changed schema pushed and pulled; 8 clients insert, upsert and count 80 rows')
