// PostGraphile: read the catalog, then serve queries over relations and a view, and mutations from eight concurrent
// clients.
import assert from 'node:assert/strict'
import { createServer } from 'node:http'
import pg from 'pg'
import { postgraphile } from 'postgraphile'

const pool = new pg.Pool({ max: 8 })
await pool.query(`
  CREATE TYPE kind AS ENUM ('dog', 'cat');
  CREATE TABLE person (id serial PRIMARY KEY, name text NOT NULL UNIQUE, tags text[] DEFAULT ARRAY[]::text[]);
  CREATE TABLE pet (id serial PRIMARY KEY, owner_id int NOT NULL REFERENCES person, kind kind, facts jsonb);
  CREATE INDEX ON pet (owner_id DESC);
  CREATE VIEW dog AS SELECT id, owner_id FROM pet WHERE kind = 'dog';
  COMMENT ON TABLE person IS 'someone with pets'`)

const server = createServer(postgraphile(pool, 'public', { ignoreIndexes: false, ignoreRBAC: false, disableQueryLog: true }))
await new Promise((resolve) => server.listen(0, '127.0.0.1', resolve))

async function ask(query) {
  const request = { method: 'POST', headers: { 'content-type': 'application/json' }, body: JSON.stringify({ query }) }
  const { data, errors } = await (await fetch(`http://127.0.0.1:${server.address().port}/graphql`, request)).json()
  assert.equal(errors, undefined, JSON.stringify(errors))
  return data
}

await Promise.all([0, 1, 2, 3, 4, 5, 6, 7].map(async (client) => {
  const { createPerson } = await ask(`mutation { createPerson(input: {person: {name: "p${client}"}}) { person { id } } }`)
  for (const kind of ['DOG', 'CAT']) {
    await ask(`mutation { createPet(input: {pet: {ownerId: ${createPerson.person.id}, kind: ${kind}}}) { pet { id } } }`)
  }
}))
await ask('mutation { updatePersonByName(input: {name: "p7", personPatch: {tags: ["new"]}}) { person { id } } }')
const { allPeople, allDogs, __type } = await ask(`{
  allPeople(first: 1, orderBy: NAME_DESC) {
    totalCount pageInfo { hasNextPage } nodes { name tags petsByOwnerId(orderBy: ID_ASC) { nodes { kind } } }
  }
  allDogs { totalCount }
  __type(name: "Person") { description }
}`)
assert.deepEqual(allPeople, {
  totalCount: 8,
  pageInfo: { hasNextPage: true },
  nodes: [{ name: 'p7', tags: ['new'], petsByOwnerId: { nodes: [{ kind: 'DOG' }, { kind: 'CAT' }] } }],
})
assert.equal(allDogs.totalCount, 8)
assert.equal(__type.description, 'someone with pets')
const { deletePetById } = await ask('mutation { deletePetById(input: {id: 1}) { pet { id } } }')
assert.equal(deletePetById.pet.id, 1)

console.log('introspection, 26 mutations, a nested and paged query, a view')
process.exit(0)
