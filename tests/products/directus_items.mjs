// Directus: bootstrap its database, create a collection through its API, and edit one item 64 times concurrently.
import assert from 'node:assert/strict'
import { execFileSync, spawn } from 'node:child_process'
import { once } from 'node:events'
import { createServer } from 'node:net'
import { setTimeout } from 'node:timers/promises'

const port = await new Promise((resolve) => {
  const probe = createServer().listen(0, '127.0.0.1', () => { const { port } = probe.address(); probe.close(() => resolve(port)) })
})
const admin = { email: 'admin@example.org', password: 'secret' }
Object.assign(process.env, {
  DB_CLIENT: 'pg', DB_HOST: process.env.PGHOST, DB_PORT: process.env.PGPORT, DB_USER: process.env.PGUSER,
  DB_PASSWORD: process.env.PGPASSWORD, DB_DATABASE: process.env.PGDATABASE, KEY: 'only for this run', SECRET: 'long enough for this one run only',
  HOST: '127.0.0.1', PORT: String(port), PUBLIC_URL: `http://127.0.0.1:${port}`, ADMIN_EMAIL: admin.email, ADMIN_PASSWORD: admin.password,
  TELEMETRY: 'false', ACCEPT_TERMS: 'true', PRESSURE_LIMITER_ENABLED: 'false',
})
console.log(execFileSync('directus', ['bootstrap'], { encoding: 'utf8' }))
const server = spawn('directus', ['start'], { stdio: 'inherit' })

let token
const ask = async (method, path, body) => {
  const answer = await fetch(`http://127.0.0.1:${port}${path}`, {
    method, body: body && JSON.stringify(body), headers: { 'content-type': 'application/json', ...(token && { authorization: `Bearer ${token}` }) } })
  const text = await answer.text()
  assert.ok(answer.ok, `${method} ${path}: ${answer.status} ${text}`)
  return text && JSON.parse(text).data
}

try {
  for (let tries = 0; ; tries++) {
    try { await fetch(`http://127.0.0.1:${port}/server/ping`); break } catch (error) { if (tries > 300) throw error }
    await setTimeout(500)
  }
  token = (await ask('POST', '/auth/login', admin)).access_token
  const field = (name, type, schema = {}) => ({ field: name, type, schema, meta: {} })
  await ask('POST', '/collections', { collection: 'article', schema: {}, meta: {}, fields: [
    field('id', 'integer', { is_primary_key: true, has_auto_increment: true }), field('title', 'string'), field('facts', 'json')] })
  await ask('POST', '/fields/article', field('views', 'integer', { default_value: 0 }))
  const { id } = await ask('POST', '/items/article', { title: 'first', facts: { a: 1 } })
  await Promise.all(Array.from({ length: 64 }, (_, n) => ask('PATCH', `/items/article/${id}`, { title: `edit ${n}`, views: n })))
  const item = await ask('GET', `/items/article/${id}`)
  assert.equal(item.title, `edit ${item.views}`)
  const revisions = await ask('GET', `/revisions?limit=-1&filter[collection][_eq]=article&filter[item][_eq]=${id}`)
  assert.equal(revisions.length, 65)
  await ask('POST', '/items/article', Array.from({ length: 50 }, (_, n) => ({ title: `row ${n}`, views: n })))
  const [{ sum }] = await ask('GET', '/items/article?aggregate[sum]=views&filter[title][_starts_with]=row')
  assert.equal(Number(sum.views), 1225)
  await ask('DELETE', '/collections/article')
} finally {
  server.kill()
  await once(server, 'exit')
}
console.log('bootstrapped; a collection made, 64 edits of one item concurrently all kept as revisions')
process.exit(0)
