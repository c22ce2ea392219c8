// Kysely: its migrator, its introspection, and its query builder with eight concurrent clients.
import assert from 'node:assert/strict'
import { Kysely, PostgresDialect, sql } from 'kysely'
import { Migrator } from 'kysely/migration'
import pg from 'pg'

const open = () => new Kysely({ dialect: new PostgresDialect({ pool: new pg.Pool({ max: 8 }) }) })

const migrations = {
  '1_tables': {
    async up(db) {
      await db.schema.createType('kind').asEnum(['dog', 'cat']).execute()
      await db.schema.createTable('person')
        .addColumn('id', 'serial', (c) => c.primaryKey())
        .addColumn('name', 'varchar(100)', (c) => c.notNull().unique())
        .addColumn('pets', 'integer', (c) => c.notNull().defaultTo(0))
        .execute()
      await db.schema.createTable('pet')
        .addColumn('id', 'bigint', (c) => c.primaryKey().generatedAlwaysAsIdentity())
        .addColumn('owner', 'integer', (c) => c.references('person.id').onDelete('cascade').notNull())
        .addColumn('kind', sql`kind`, (c) => c.notNull())
        .addColumn('facts', 'jsonb')
        .execute()
    },
    async down(db) {
      await db.schema.dropTable('pet').execute()
      await db.schema.dropTable('person').execute()
      await db.schema.dropType('kind').execute()
    },
  },
  '2_column': {
    async up(db) {
      await db.schema.alterTable('pet').addColumn('born', 'timestamptz', (c) => c.notNull().defaultTo(sql`now()`)).execute()
      await db.schema.createIndex('pet_owner').on('pet').columns(['owner', 'born desc']).execute()
    },
    async down(db) {
      await db.schema.alterTable('pet').dropColumn('born').execute()
    },
  },
}

const done = ({ error, results }) => { if (error) throw error; return results.length }
const migrator = (db) => new Migrator({ db, provider: { getMigrations: async () => migrations } })

// Three migrators start concurrently: one migrates, and the others wait for it.
const deployers = [open(), open(), open()]
const counts = await Promise.all(deployers.map(async (db) => done(await migrator(db).migrateToLatest())))
assert.deepEqual(counts.sort(), [0, 0, 2])
await Promise.all(deployers.slice(1).map((db) => db.destroy()))
const db = deployers[0]

const tables = await db.introspection.getTables()
const pet = tables.find((table) => table.name === 'pet')
assert.deepEqual(pet.columns.map((c) => [c.name, c.dataType, c.isNullable, c.isAutoIncrementing, c.hasDefaultValue]), [
  ['id', 'int8', false, true, false], ['owner', 'int4', false, false, false], ['kind', 'kind', false, false, false],
  ['facts', 'jsonb', true, false, false], ['born', 'timestamptz', false, false, true]])

await Promise.all(Array.from({ length: 8 }, async (_, client) => {
  for (let turn = 0; turn < 10; turn++) {
    await db.transaction().execute(async (trx) => {
      const { id } = await trx.insertInto('person').values({ name: 'Ann' })
        .onConflict((oc) => oc.column('name').doUpdateSet({ name: (eb) => eb.ref('excluded.name') })).returning('id').executeTakeFirstOrThrow()
      await trx.insertInto('pet').values({ owner: id, kind: turn % 2 ? 'dog' : 'cat', facts: JSON.stringify({ client, turn }) }).execute()
      await trx.updateTable('person').set((eb) => ({ pets: eb('pets', '+', 1) })).where('id', '=', id).execute()
    })
  }
}))

const row = await db.selectFrom('person').innerJoin('pet', 'pet.owner', 'person.id')
  .select(({ fn, ref }) => ['name', 'pets', fn.count('pet.id').filterWhere('kind', '=', 'dog').as('dogs'),
    fn.max(sql`(${ref('facts')} ->> 'turn')::int`).as('last')])
  .groupBy('person.id').executeTakeFirstOrThrow()
assert.deepEqual(row, { name: 'Ann', pets: 80, dogs: '40', last: 9 })
assert.equal((await db.deleteFrom('person').executeTakeFirst()).numDeletedRows, 1n)
assert.equal((await db.selectFrom('pet').selectAll().execute()).length, 0)
assert.equal(done(await migrator(db).migrateDown()), 1)
await db.destroy()
console.log('three deployers migrate concurrently; introspection; 8 clients insert, upsert and count 80 rows')
