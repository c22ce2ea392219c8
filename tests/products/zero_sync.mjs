// Zero: a client's live query follows a table that four writers change, starting before the initial copy. Meanwhile the
// schema changes, and then the connections fail: those of a whole region, if test_regions.py runs this program.
import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import { json } from 'node:stream/consumers'
import { setTimeout as sleep } from 'node:timers/promises'
import { Zero, createBuilder, createSchema, defineQueries, defineQuery, number, string, table } from '@rocicorp/zero'
import { handleQueryRequest } from '@rocicorp/zero/server'
import Replica from '@rocicorp/zero-sqlite3'
import pg from 'pg'

const { DATABASE_URL, OTHER_REGION_URL = DATABASE_URL, REGION_PID } = process.env
const report = (error) => console.log('retrying after:', error.message)
const admin = new pg.Client(OTHER_REGION_URL)
await admin.connect()
await admin.query(`
  CREATE TABLE item (id int NOT NULL UNIQUE, version int DEFAULT 0, key text PRIMARY KEY DEFAULT 'item ' || random());
  INSERT INTO item SELECT generate_series(-200, -1)`)
// Zero expects a table that has a file to return its rows in the order of their ctid.
await admin.query('CREATE FUNCTION public.pg_relation_filenode(oid) RETURNS oid RETURN NULL::oid')

const counts = [0, 0, 0, 0]
let isWriting = true, pauseMs = 1000
async function write(writer) {
  const pool = new pg.Pool({ connectionString: [DATABASE_URL, OTHER_REGION_URL][writer % 2] }).on('error', report)
  for (; isWriting; await sleep(pauseMs)) {
    const id = counts[writer] * 4 + writer
    await pool.query(`
      INSERT INTO item VALUES (${id}) ON CONFLICT DO NOTHING;
      UPDATE item SET version = version + 1 WHERE id = ${id - 4};
      DELETE FROM item WHERE id = ${-1 - id} AND id % 3 = 0`).then(() => counts[writer]++, report)
  }
}
const writers = counts.map((_, writer) => write(writer))

function application(added) {
  const item = table('item').columns({ id: number(), version: number(), key: string(), ...added }).primaryKey('key')
  const schema = createSchema({ tables: [item] }), query = createBuilder(schema).item.orderBy('id', 'asc')
  return { schema, query, queries: defineQueries({ items: defineQuery(() => query) }) }
}
async function listen(handler) {
  const server = createServer(handler).listen(0, '127.0.0.1')
  await once(server, 'listening')
  return server
}
const api = await listen(async (request, response) => {
  const { schema, query } = application({}), { searchParams } = new URL(request.url, 'http://api')
  const asked = { handler: () => query, schema, userID: null, query: searchParams, body: await json(request) }
  response.end(JSON.stringify(await handleQueryRequest(asked)))
})
const [port, streamerPort] = (await Promise.all([listen(), listen()])).map((server) => {
  const { port } = server.address()
  server.close()
  return port
})

// zero-cache has no setting for its address, and a test must not accept connections from other machines.
writeFileSync('loopback.cjs', `
  const { prototype } = require('node:net').Server, { listen } = prototype
  prototype.listen = function (to, ...rest) {
    return listen.call(this, to?.host === '::' ? { ...to, host: '127.0.0.1' } : to, ...rest)
  }`)
const env = {
  ...process.env,
  NODE_OPTIONS: '--require ./loopback.cjs',
  ZERO_UPSTREAM_DB: DATABASE_URL,
  ZERO_QUERY_URL: `http://127.0.0.1:${api.address().port}/query`,
  ZERO_PORT: port,
  ZERO_CHANGE_STREAMER_PORT: streamerPort,
  ZERO_CHANGE_STREAMER_ADDRESS: `127.0.0.1:${streamerPort}`,
  ZERO_ADMIN_PASSWORD: 'made up',
  ZERO_NUM_SYNC_WORKERS: 1,
  ZERO_ENABLE_TELEMETRY: false,
  ZERO_AUTO_RESET: false, // A new copy would hide missing changes.
  ZERO_LOG_LEVEL: 'error',
  ZERO_CHANGE_STREAMER_STARTUP_DELAY_MS: 0,
}
let cache, starts = 0, startsMax = 1
function supervise() {
  assert(++starts <= startsMax, 'zero-cache has exited')
  cache = spawn('zero-cache', { env }).on('exit', supervise)
  for (const output of [cache.stdout, cache.stderr]) output.on('data', (data) => process.stdout.write(data))
}
process.on('exit', () => cache.kill('SIGQUIT'))
for (const signal of ['SIGINT', 'SIGTERM']) process.on(signal, () => process.exit(1))
supervise()

async function until(what, check) {
  for (const deadline = Date.now() + 300_000; !(await check()); await sleep(200)) {
    if (Date.now() < deadline) continue
    console.log((await admin.query('SELECT application_name, state, wait_event, query FROM pg_stat_activity')).rows)
    console.log((await admin.query('SELECT * FROM pg_replication_slots')).rows)
    assert.fail(what)
  }
  console.log(what)
}
const cacheURL = `http://127.0.0.1:${port}`
let clients = 0, mayReplace = false
function follow(added) {
  const { schema, queries } = application(added)
  const onUpdateNeeded = (reason) => {
    console.log('Error: the replica lacks the schema:', reason)
    process.exit(1)
  }
  let view
  function open() {
    // zero-cache records a client's rows after it has sent them. If the failure interrupts that, Zero requires a new
    // client. That client reads the same replica, so it lacks any change that the replica has missed. Any other
    // reason, such as a client that is ahead of its record, would mean that Boreal has lost one of Zero's commits.
    const onClientStateNotFound = () => {
      assert(mayReplace, 'Zero has lost the state of a client that the failure did not interrupt')
      assert.match(zero.connection.state.current.reason, /max attempts exceeded waiting for CVR/)
      mayReplace = false
      zero.close()
      open()
    }
    const storageKey = `client ${++clients}`
    const zero = new Zero({ cacheURL, schema, onUpdateNeeded, onClientStateNotFound, kvStore: 'mem', storageKey })
    const reconnect = () => zero.closed || zero.connection.connect()
    zero.connection.state.subscribe(({ name }) => name === 'error' && sleep(1000).then(reconnect))
    view = zero.materialize(queries.items())
  }
  open()
  return { get data() { return view.data } }
}
const has = (view, id) => view.data.some((row) => row.id === id)
async function progress(view, when) {
  const ids = counts.map((count, writer) => (count + 15) * 4 + writer)
  await until(`rows of every writer arrive ${when}`, () => ids.every((id) => has(view, id)))
}
const slots = async () => (await admin.query('SELECT slot_name FROM pg_replication_slots')).rows

await until('zero-cache is ready', () => fetch(cacheURL).then(({ ok }) => ok, () => false))
pauseMs = 250
const older = follow({})
await progress(older, 'after the initial copy')
const firstSlots = await slots()
// Zero applies a constant default itself. For the other, it copies the column while it follows the changes.
await admin.query("ALTER TABLE item ADD label text DEFAULT 'new', ADD token text DEFAULT md5(random()::text)")
await progress(older, 'after the schema change')
startsMax = 10
mayReplace = true
if (REGION_PID) process.kill(Number(REGION_PID), 'SIGKILL')
else await admin.query("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE pid <> pg_backend_pid() AND datname > ''")
await progress(older, 'after the failure')
isWriting = false
await Promise.all(writers)
const replica = new Replica('zero.db', { readonly: true }) // Zero rejects a client that has a column too early.
const copying = replica.prepare('SELECT 1 FROM "_zero.column_metadata" WHERE backfill IS NOT NULL')
await until('the new column is copied', () => !copying.get())
replica.close()
await admin.query('INSERT INTO item VALUES (1000000)')
await until('the last row arrives', () => has(older, 1000000))
mayReplace = false
const newer = follow({ label: string(), token: string() })
await until('a new client has the rows', () => has(newer, 1000000))

const { rows } = await admin.query('SELECT * FROM item ORDER BY id')
const versions = (items) => items.map(({ id, version }) => [id, version])
assert.deepEqual(versions(older.data), versions(rows))
assert.deepEqual(JSON.parse(JSON.stringify(newer.data)), rows)
counts.forEach((count, writer) => [...Array(count).keys()].forEach((step) => assert(has(older, step * 4 + writer))))
assert.deepEqual(await slots(), firstSlots)
cache.off('exit', supervise).kill('SIGQUIT')
await once(cache, 'close')
const recovery = `restarts: ${starts - 1}, replaced clients: ${clients - 2}`
console.log(`${rows.length} rows alike in two clients, through a schema change and a failure (${recovery})`)
process.exit(0)
