// graphile-worker: run its migrations, add jobs from SQL and from a trigger, and work them off with two pools.
import assert from 'node:assert/strict'
import { Logger, makeWorkerUtils, run } from 'graphile-worker'
import pg from 'pg'

const options = { connectionString: process.env.DATABASE_URL, logger: new Logger(() => () => {}) }
const utils = await makeWorkerUtils(options)
await utils.migrate()
const client = new pg.Client(options)
await client.connect()
await client.query(`
  CREATE TABLE signup (id int PRIMARY KEY);
  CREATE FUNCTION greet() RETURNS trigger LANGUAGE plpgsql AS $$
    BEGIN PERFORM graphile_worker.add_job('note', json_build_object('number', NEW.id)); RETURN NEW; END $$;
  CREATE TRIGGER greet AFTER INSERT ON signup FOR EACH ROW EXECUTE FUNCTION greet()`)

const done = []
let resolve
const finished = new Promise((settle) => { resolve = settle })
const taskList = {
  note: ({ number }) => { if (done.push(number) === 71) resolve() },
  fail: () => { throw new Error('on purpose') },
}
await utils.addJob('note', { number: -1 }, { jobKey: 'replaced' })
await utils.addJob('note', { number: 0 }, { jobKey: 'replaced' })
const failing = await utils.addJob('fail', {}, { maxAttempts: 1 })
const runners = await Promise.all([1, 2].map(() => run({ ...options, taskList, concurrency: 4, noHandleSignals: true })))
await client.query('INSERT INTO signup SELECT generate_series(1, 60)')
for (let number = 61; number <= 70; number++) await utils.addJob('note', { number }, { queueName: 'in order' })
await finished
await Promise.all(runners.map((runner) => runner.stop()))

const numbers = (first, count) => Array.from({ length: count }, (_, place) => first + place)
assert.deepEqual(done.filter((number) => number > 60), numbers(61, 10))
assert.deepEqual(done.sort((one, other) => one - other), numbers(0, 71))
const left = await client.query("SELECT id, last_error FROM graphile_worker.jobs WHERE task_identifier = 'fail'")
assert.deepEqual(left.rows, [{ id: failing.id, last_error: 'on purpose' }])
assert.equal((await utils.completeJobs([failing.id])).length, 1)
await Promise.all([client.end(), utils.release()])
console.log('2 pools run 71 jobs once each, with a job key, a serial queue, a trigger and a failure')
