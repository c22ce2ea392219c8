// Drizzle on Neon's serverless driver: neon-http with a migration and a batch, neon-serverless with transactions.
import assert from 'node:assert/strict'
import { mkdirSync, writeFileSync } from 'node:fs'
import { neonConfig } from '@neondatabase/serverless'
import { eq, relations, sql } from 'drizzle-orm'
import { drizzle as overHttp } from 'drizzle-orm/neon-http'
import { migrate } from 'drizzle-orm/neon-http/migrator'
import { drizzle as overWebSocket } from 'drizzle-orm/neon-serverless'
import { integer, jsonb, pgTable, serial, text, timestamp } from 'drizzle-orm/pg-core'
import ws from 'ws'

neonConfig.fetchEndpoint = `http://${process.env.HTTP_ADDRESS}/sql`
neonConfig.wsProxy = `${process.env.HTTP_ADDRESS}/v2`
neonConfig.useSecureWebSocket = false

const users = pgTable('users', { id: serial().primaryKey(), name: text().notNull(), posts: integer().notNull().default(0) })
const posts = pgTable('posts', {
  id: serial().primaryKey(), author: integer().notNull(), tags: text().array(), facts: jsonb(), at: timestamp({ withTimezone: true }),
})
const schema = {
  users, posts,
  written: relations(users, ({ many }) => ({ written: many(posts) })),
  writer: relations(posts, ({ one }) => ({ writer: one(users, { fields: [posts.author], references: [users.id] }) })),
}
mkdirSync('drizzle/meta', { recursive: true })
writeFileSync('drizzle/meta/_journal.json', JSON.stringify({ entries: [{ idx: 0, when: 1, tag: 'first', breakpoints: true }] }))
writeFileSync('drizzle/first.sql', `create table users (id serial primary key, name text not null, posts int not null default 0);
--> statement-breakpoint
create table posts (id serial primary key, author int not null references users, tags text[], facts jsonb, at timestamptz);`)

const http = overHttp(process.env.DATABASE_URL, { schema })
await migrate(http, { migrationsFolder: 'drizzle' })
await migrate(http, { migrationsFolder: 'drizzle' })
const [ann] = await http.insert(users).values({ name: 'Ann' }).returning()
const post = { author: ann.id, tags: ['a', 'b'], facts: { n: 1 }, at: new Date(1e12) }
const count = (db) => db.update(users).set({ posts: sql`${users.posts} + 1` }).where(eq(users.id, ann.id))
await assert.rejects(http.batch([count(http), http.insert(posts).values({ author: 99 })]), { code: '23503' })

const socket = overWebSocket({ connection: process.env.DATABASE_URL, ws, schema })
await Promise.all(Array.from({ length: 20 }, () => [
  http.batch([http.insert(posts).values(post), count(http)]),
  socket.transaction(async (tx) => {
    await tx.insert(posts).values(post)
    await assert.rejects(tx.transaction(async (nested) => { await count(nested); nested.rollback() }))
    await count(tx)
  }),
]).flat())

for (const db of [http, socket]) {
  const found = await db.query.users.findFirst({ with: { written: { columns: { id: false } } } })
  assert.deepEqual(found, { ...ann, posts: 40, written: Array(40).fill(post) })
}
await socket.$client.end()
console.log('neon-http: a migration, 20 batches; neon-serverless: 20 transactions with savepoints; relational queries')
