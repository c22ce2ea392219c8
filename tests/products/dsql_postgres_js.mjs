// AWS's connector for postgres.js: transactions with retries, a cursor, and a session over a WebSocket.
import assert from 'node:assert/strict'
import { auroraDSQLPostgres, auroraDSQLWsPostgres } from '@aws/aurora-dsql-postgresjs-connector'

const sql = auroraDSQLPostgres({
  host: process.env.CLUSTER_ENDPOINT, username: 'admin', ssl: 'verify-full', max: 4, retry: { maxRetries: 100 } })
await sql`CREATE TABLE counter (id int PRIMARY KEY, value int)`
await sql`INSERT INTO counter ${sql([{ id: 1, value: 0 }, { id: 2, value: 2 }])}`
await Promise.all(Array.from({ length: 40 }, () => sql.begin(async (transaction) => {
  const [{ value }] = await transaction`SELECT value FROM counter WHERE id = 1`
  await transaction`UPDATE counter SET value = ${value + 1} WHERE id = 1`
})))
const values = []
for await (const [{ value }] of sql`SELECT value FROM counter ORDER BY id`.cursor()) values.push(value)
assert.deepEqual(values, [40, 2])
await sql.end()

const hasHttpPort = process.env.TARGET !== 'serve'
if (hasHttpPort) {
  const tunnelled = auroraDSQLWsPostgres({ host: process.env.CLUSTER_ENDPOINT, username: 'admin' })
  assert.equal((await tunnelled`SELECT value FROM counter WHERE id = ${1}`)[0].value, 40)
  await tunnelled.end()
}
console.log(`40 conflicting increments; a cursor${hasHttpPort ? '; a WebSocket' : ''}`)
