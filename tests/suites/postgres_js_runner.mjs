// Replaces the test runner of postgres.js, which stops at the first failure and has time limits of a few seconds.
import { writeFileSync } from 'node:fs'
import { inspect } from 'node:util'
import postgres from '../src/index.js'

const TIMEOUT_MS = 60_000
const tests = []

export const t = (name, ...rest) => tests.push([name, rest.at(-1)])
export const ot = t
export const nt = () => {}

async function failure(test) {
  const interrupted = new Promise((_, reject) => {
    setTimeout(reject, TIMEOUT_MS, new Error('timed out'))
    process.removeAllListeners('uncaughtException').on('uncaughtException', reject)
  })
  const run = async () => Promise.all(await test())
  const [expected, got] = await Promise.race([run(), interrupted])
  return expected === got ? '' : `${inspect(expected)} != ${inspect(got)}`
}

setTimeout(async () => {
  const results = {}
  for (let [name, test] of tests) {
    while (name in results) name += ' (again)'
    results[name] = await failure(test).catch(inspect)
    if (results[name]) {
      console.log(`${name}: ${results[name]}`)
      const sql = postgres({ db: 'postgres_js_test', onnotice() {} })
      await sql`drop table if exists test` // Most tests create this table, and drop it only if they pass.
      await sql.end()
    }
  }
  writeFileSync(process.argv[2], JSON.stringify(results))
  process.exit()
})
