// Neon's serverless driver over HTTP and over WebSocket. Only its endpoint settings differ from the defaults.
import assert from 'node:assert/strict'
import { Client, NeonDbError, Pool, neon, neonConfig } from '@neondatabase/serverless'
import ws from 'ws'

neonConfig.fetchEndpoint = `http://${process.env.HTTP_ADDRESS}/sql`
neonConfig.wsProxy = `${process.env.HTTP_ADDRESS}/v2`
neonConfig.useSecureWebSocket = false
neonConfig.webSocketConstructor = ws

const url = `${process.env.DATABASE_URL}?sslmode=require&channel_binding=require`
const sql = neon(url)
await sql`create table items (id int primary key, tags text[], facts jsonb, data bytea, at timestamptz, big int8, ok bool)`
const item = { id: 1, tags: ['a', 'b"c'], facts: { é: [1] }, data: Buffer.from([0, 255]), at: new Date(1e12), big: '9007199254740993', ok: null }
const [stored] = await sql.query('insert into items values ($1, $2, $3, $4, $5, $6, $7) returning *', Object.values(item))
assert.deepEqual({ ...stored, data: Buffer.from(stored.data) }, item)
const full = await sql.query('select id from items', [], { fullResults: true, arrayMode: true })
assert.deepEqual([full.command, full.rowCount, full.rows, full.fields[0].dataTypeID], ['SELECT', 1, [[1]], 23])
await assert.rejects(sql`insert into items (id) values (1)`,
  (error) => error instanceof NeonDbError && error.code === '23505' && error.constraint === 'items_pkey')
await assert.rejects(sql.transaction([sql`delete from items`, sql`select absent`]), { code: '42703', position: '8' })
assert.deepEqual(
  await sql.transaction([sql`show transaction_isolation`, sql`select count(*) from items`],
    { isolationLevel: 'Serializable', readOnly: true, deferrable: true }),
  [[{ transaction_isolation: 'serializable' }], [{ count: '1' }]])
await assert.rejects(sql.query('select pg_sleep(1000)', [], { fetchOptions: { signal: AbortSignal.timeout(200) } }))
for (let round = 0; round < 3; round++) {
  await Promise.all(Array.from({ length: 200 }, (_, n) => sql`insert into items (id) values (${1000 * round + n + 2})`))
}

const pool = new Pool({ connectionString: url, max: 8 })
await Promise.all(Array.from({ length: 40 }, async () => {
  const client = await pool.connect()
  await client.query('begin')
  await client.query('update items set big = big + $1 where id = 1', [1])
  await client.query('commit')
  client.release()
}))
assert.deepEqual((await pool.query('select count(*), max(big) from items')).rows, [{ count: '601', max: '9007199254741033' }])

const listener = new Client(url)
listener.neonConfig.pipelineConnect = false
await listener.connect()
await listener.query('listen news')
const heard = new Promise((resolve) => listener.once('notification', resolve))
await sql`notify news, 'hello'`
assert.equal((await heard).payload, 'hello')
assert.equal((await listener.query("select from pg_stat_activity where query ~ '^select pg_sleep'")).rowCount, 0)
await Promise.all([listener.end(), pool.end()])
console.log('HTTP: types, errors, transactions, 200 concurrent requests; WebSocket: a pool of 8, LISTEN')
