// AWS's connector for node-postgres, which verifies the certificate by default: a client, and a pool with retries.
import assert from 'node:assert/strict'
import { AuroraDSQLClient, AuroraDSQLPool } from '@aws/aurora-dsql-node-postgres-connector'

const login = { host: process.env.CLUSTER_ENDPOINT, user: 'admin' }
const client = new AuroraDSQLClient(login)
await client.connect()
assert.ok(client.connection.stream.authorized)
await client.query('CREATE TABLE counter (id int PRIMARY KEY, value int)')
await client.query('INSERT INTO counter VALUES ($1, $2)', [1, 0])
const { rows: [{ job_id }] } = await client.query('CREATE INDEX ASYNC ON counter (value)')
await client.query('CALL sys.wait_for_job($1)', [job_id])

const pool = new AuroraDSQLPool({ ...login, max: 4, retry: { maxRetries: 100 } })
await Promise.all(Array.from({ length: 40 }, () => pool.transaction(async (transaction) => {
  const { rows: [{ value }] } = await transaction.query('SELECT value FROM counter')
  await transaction.query('UPDATE counter SET value = $1', [value + 1])
})))
assert.deepEqual((await client.query('SELECT value FROM counter')).rows, [{ value: 40 }])
await Promise.all([client.end(), pool.end()])
console.log('an asynchronous index; 40 conflicting increments through a pool')
