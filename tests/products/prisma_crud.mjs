// Prisma: apply two migrations from `migrate diff`, then run upserts, nested writes and counts from eight clients.
// `migrate deploy` and `db push` are not tested. Their native engine is not in a package registry, and the bundled
// WebAssembly engine fails on PostgreSQL too ("Column type 'name' could not be deserialized").
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { writeFileSync } from 'node:fs'
import { createRequire } from 'node:module'
import { PrismaPg } from '@prisma/adapter-pg'
import pg from 'pg'

const schema = (later) => `
generator client {
  provider = "prisma-client-js"
  engineType = "client"
  output = "./generated"
}
datasource db {
  provider = "postgresql"
  url = env("DATABASE_URL")
}
enum Role {
  READER
  WRITER
  ${later ? 'ADMIN' : ''}
}
model User {
  id      Int      @id @default(autoincrement())
  email   String   @unique
  role    Role     @default(READER)
  count   Int      @default(0)
  posts   Post[]
}
model Post {
  id      String   @id @default(uuid()) @db.Uuid
  title   String
  tags    String[]
  facts   Json?
  paid    Decimal  @default(0) @db.Decimal(10, 2)
  created DateTime @default(now()) @db.Timestamptz(6)
  ${later ? 'updated DateTime @updatedAt' : ''}
  author  User     @relation(fields: [authorId], references: [id], onDelete: Cascade)
  authorId Int
  @@index([authorId, created(sort: Desc)])
}
`
const prisma = (...words) => {
  const said = execFileSync('prisma', words, { encoding: 'utf8', env: { ...process.env, CHECKPOINT_DISABLE: '1' } })
  console.log(said)
  return said
}

const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL })
for (const [number, from] of [['--from-empty'], ['--from-schema-datamodel', 'first.prisma']].entries()) {
  writeFileSync('schema.prisma', schema(number > 0))
  await pool.query(prisma('migrate', 'diff', ...from, '--to-schema-datamodel', 'schema.prisma', '--script'))
  writeFileSync('first.prisma', schema(false))
}
await pool.end()
prisma('generate')

const { PrismaClient } = createRequire(import.meta.url)('./generated')
const db = new PrismaClient({ adapter: new PrismaPg({ connectionString: process.env.DATABASE_URL, max: 8 }) })
await Promise.all(Array.from({ length: 8 }, async (_, client) => {
  for (let turn = 0; turn < 10; turn++) {
    await db.user.upsert({
      where: { email: 'ann@example.org' }, create: { email: 'ann@example.org', count: 1 }, update: { count: { increment: 1 } } })
    await db.$transaction(async (tx) => {
      await tx.user.update({
        where: { email: 'ann@example.org' },
        data: { role: 'WRITER', posts: { create: { title: `${client}.${turn}`, tags: ['a', 'b'], facts: { turn }, paid: '1.25' } } } })
    }, { maxWait: 60_000, timeout: 60_000 })
  }
}))
const ann = await db.user.findUniqueOrThrow({ where: { email: 'ann@example.org' }, include: { posts: { orderBy: { title: 'asc' } }, _count: true } })
assert.deepEqual([ann.count, ann.posts.length, ann._count.posts, ann.role], [80, 80, 80, 'WRITER'])
assert.deepEqual([ann.posts[1].title, ann.posts[1].tags, ann.posts[1].facts], ['0.1', ['a', 'b'], { turn: 1 }])
const found = await db.post.aggregate({ _sum: { paid: true }, where: { tags: { has: 'a' }, facts: { path: ['turn'], gte: 5 } } })
assert.equal(found._sum.paid.toString(), '50')
await db.user.deleteMany()
assert.equal(await db.post.count(), 0)
await db.$disconnect()
console.log('two migrations written and applied; 8 clients upsert, nest and count 80 rows')
