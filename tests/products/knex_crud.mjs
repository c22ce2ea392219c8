// Knex and Objection: three concurrent migration runs, up and down; object graphs; a queue with SKIP LOCKED.
import assert from 'node:assert/strict'
import { mkdirSync, writeFileSync } from 'node:fs'
import knex from 'knex'
import { Model } from 'objection'

mkdirSync('migrations')
writeFileSync('migrations/1_person.mjs', `
export const up = (knex) => knex.schema.createTable('person', (table) => {
  table.increments()
  table.string('name').notNullable().unique()
  table.integer('parentId').references('id').inTable('person').onDelete('SET NULL')
  table.jsonb('address')
  table.enu('kind', ['adult', 'child'], { useNative: true, enumName: 'person_kind' })
  table.integer('visits').notNullable().defaultTo(0)
  table.timestamps(true, true)
  table.check('?? >= 0', ['visits'])
  table.index(['kind', 'visits'], 'person_kind_visits', { predicate: knex.whereNotNull('kind') })
})
export const down = (knex) => knex.schema.dropTable('person').raw('DROP TYPE person_kind')`)
writeFileSync('migrations/2_more.mjs', `
export const up = async (knex) => {
  await knex.schema.alterTable('person', (table) => {
    table.decimal('balance', 8, 2).defaultTo(0).comment('in euros')
    table.string('name', 500).notNullable().alter()
  })
  await knex.schema.createView('adults', (view) => view.as(knex('person').select('id', 'name').where('kind', 'adult')))
}
export const down = async (knex) => {
  await knex.schema.dropView('adults')
  await knex.schema.alterTable('person', (table) => table.dropColumn('balance'))
}`)

const open = () => knex({ client: 'pg', connection: process.env.DATABASE_URL, pool: { max: 8 }, migrations: { directory: './migrations', loadExtensions: ['.mjs'] } })
const database = open()
await database.migrate.latest()
await database.migrate.rollback(undefined, true)
// Knex has its own migration lock: one concurrent run migrates, and the others get an error.
const deployers = [open(), open(), open()]
const outcomes = await Promise.allSettled(deployers.map((deployer) => deployer.migrate.latest()))
for (const { reason } of outcomes) assert.ok(!reason || reason.name === 'MigrationLocked' || reason.message.includes('already locked'), reason)
await Promise.all(deployers.map((deployer) => deployer.destroy()))
assert.deepEqual((await database.migrate.list())[1], [])

class Person extends Model {
  static tableName = 'person'
  static jsonAttributes = ['address']
  static relationMappings = {
    children: { relation: Model.HasManyRelation, modelClass: Person, join: { from: 'person.id', to: 'person.parentId' } } }
}
Model.knex(database)
const times = (count, work) => Promise.all(Array.from({ length: count }, (_, number) => work(number)))
const { id } = await Person.query().insertGraph({
  name: 'Ann', kind: 'adult', address: { city: 'Bern' }, children: [{ name: 'Bob', children: [{ name: 'Cid' }] }, { name: 'Dan' }] })
await times(40, () => Person.transaction(async (transaction) => {
  const person = await Person.query(transaction).findById(id).forUpdate()
  await person.$query(transaction).patch({ visits: person.visits + 1 })
}))
await times(40, (number) => database('person').insert({ name: `guest ${number % 4}`, visits: 1 })
  .onConflict('name').merge({ visits: database.raw('person.visits + 1') }))
const ann = await Person.query().findOne('address', '@>', { city: 'Bern' }).withGraphFetched('children.children')
assert.deepEqual([ann.visits, ann.children.length, ann.children.flatMap((child) => child.children).length], [40, 2, 1])
assert.equal((await database('person').where('name', 'like', 'guest%').sum('visits').first()).sum, '40')
const taken = await times(4, () => database.transaction(async (transaction) => {
  const guest = await transaction('person').where('name', 'like', 'guest%').where('visits', '>', 0).orderBy('id').forUpdate().skipLocked().first()
  await transaction('person').where({ id: guest.id }).update({ visits: 0 })
  return guest.id
}))
assert.equal(new Set(taken).size, 4)
await database.migrate.rollback(undefined, true)
await database.destroy()
console.log('migrations back and forth, and by three concurrently; 40 transactions concurrently on one row; a queue')
