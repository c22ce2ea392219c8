// Emmett: four writers append events, and a consumer with checkpoints copies them to a table. Meanwhile the schema
// changes, and then the connections fail: those of a whole region, if test_regions.py runs this program.
import assert from 'node:assert/strict'
import { setTimeout as sleep } from 'node:timers/promises'
import { getPostgreSQLEventStore } from '@event-driven-io/emmett-postgresql'
import pg from 'pg'

const { DATABASE_URL, OTHER_REGION_URL = DATABASE_URL, REGION_PID } = process.env
const report = (error) => console.log('retrying after:', error.message)
function open(connectionString) {
  const pool = new pg.Pool({ connectionString }).on('error', report).on('connect', (each) => each.on('error', report))
  return getPostgreSQLEventStore(connectionString, { connectionOptions: { pool }, schema: { autoMigration: 'None' } })
}
const stores = [DATABASE_URL, OTHER_REGION_URL].map(open)
await stores[0].schema.migrate()
const admin = new pg.Client(OTHER_REGION_URL)
await admin.connect()
await admin.query('CREATE TABLE received (stream text, number int, position bigint)')
// The consumer sorts by transaction ID, but skips events below the last position. The two orders must therefore agree.
await admin.query(`
CREATE TABLE emt_order AS
  SELECT coalesce(max(global_position), 0) AS position, pg_current_xact_id() AS tx FROM emt_messages;
CREATE FUNCTION emt_order() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
  UPDATE emt_order SET position = position + 1, tx = greatest(tx, NEW.transaction_id)
    RETURNING position, tx INTO NEW.global_position, NEW.transaction_id;
  RETURN NEW;
END $$;
CREATE TRIGGER emt_order BEFORE INSERT ON emt_messages FOR EACH ROW EXECUTE FUNCTION emt_order();
`)

async function consume() {
  for (;; await sleep(500)) {
    const consumer = stores[0].consumer()
    consumer.reactor({
      processorId: 'copy',
      processorInstanceId: 'only', // Another instance would have to wait until the lock of the failed one expires.
      eachMessage: async ({ data, metadata }, { connection }) => {
        const row = [metadata.streamName, data.number, metadata.globalPosition]
        await connection.client.query('INSERT INTO received VALUES ($1, $2, $3)', row)
      },
    })
    await consumer.start().catch(report)
  }
}

const counts = [0, 0, 0, 0]
let isWriting = true
async function write(writer) {
  const store = stores[writer % 2], stream = `cart-${writer}`
  for (let isKnown = true; isWriting || !isKnown; await sleep(isKnown ? 20 : 300)) {
    try {
      const count = counts[writer]
      const events = [count, count + 1].map((number) => ({ type: 'Added', data: { number } }))
      if (isKnown || (await store.readStream(stream)).events.length === count) {
        await store.appendToStream(stream, events, { expectedStreamVersion: BigInt(count) })
      }
      counts[writer] += events.length
      isKnown = true
    } catch (error) {
      report(error)
      isKnown = false
    }
  }
}

async function until(what, check) {
  for (const deadline = Date.now() + 300_000; !(await check()); await sleep(200)) assert(Date.now() < deadline, what)
}
async function progress() {
  const before = [...counts]
  await until('every writer proceeds', () => counts.every((count, writer) => count >= before[writer] + 30))
}
const holds = async (query) => (await admin.query(query)).rowCount > 0

consume()
const writers = counts.map((_, writer) => write(writer))
await progress()
await admin.query("ALTER TABLE emt_messages ADD tenant text DEFAULT 'first'")
await progress()
await until('the consumer has a checkpoint', () => holds('SELECT FROM received LIMIT 1'))
if (REGION_PID) process.kill(Number(REGION_PID), 'SIGKILL')
else await admin.query("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE pid <> pg_backend_pid() AND datname > ''")
await progress()
isWriting = false
await Promise.all(writers)
await until('the consumer reaches the end', () =>
  holds('SELECT FROM received WHERE position = (SELECT max(global_position) FROM emt_messages)'))

const { rows } = await admin.query('SELECT array_agg(number ORDER BY position) FROM received GROUP BY stream ORDER BY stream')
const received = rows.map((row) => row.array_agg), total = counts.reduce((sum, count) => sum + count)
assert.equal(received.flat().length, total)
assert.deepEqual(received, counts.map((count) => [...Array(count).keys()]))
console.log(`${total} events of 4 writers consumed once and in order, through a schema change and a failure`)
process.exit(0)
