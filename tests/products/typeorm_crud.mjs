// TypeORM: synchronize entities, change them, check that no difference remains, and run eight concurrent clients.
// Two instances share the clients and the migrations. The second uses OTHER_REGION_URL if it is set.
import 'reflect-metadata'
import assert from 'node:assert/strict'
import { DataSource, EntitySchema } from 'typeorm'

const entities = (later) => [
  new EntitySchema({
    name: 'Customer',
    columns: {
      id: { type: 'int', primary: true, generated: 'increment' },
      name: { type: 'varchar', length: later ? 120 : 100, unique: true },
      level: { type: 'enum', enum: later ? ['new', 'old', 'lost'] : ['new', 'old'], default: 'new' },
      orders: { type: 'int', default: 0 },
    },
    relations: { purchases: { type: 'one-to-many', target: 'Purchase', inverseSide: 'customer' } },
  }),
  new EntitySchema({
    name: 'Purchase',
    columns: {
      id: { type: 'uuid', primary: true, generated: 'uuid' },
      price: { type: 'numeric', precision: 10, scale: 2 },
      lines: { type: 'jsonb', nullable: true },
      labels: { type: 'text', array: true, default: [] },
      version: { type: 'int', version: true },
      created: { type: 'timestamptz', createDate: true },
      ...(later && { removed: { type: 'timestamptz', deleteDate: true } }),
    },
    indices: later ? [{ name: 'purchase_created', columns: ['created'] }] : [],
    relations: {
      customer: { type: 'many-to-one', target: 'Customer', inverseSide: 'purchases', onDelete: 'CASCADE', nullable: false },
    },
  }),
]
const urls = [process.env.DATABASE_URL, process.env.OTHER_REGION_URL ?? process.env.DATABASE_URL]
const open = (later, instance = 0, migrations = []) => new DataSource({
  type: 'postgres', url: urls[instance], entities: entities(later), migrations, poolSize: 8 }).initialize()

// Each deployment runs one more migration, on the other instance. TypeORM reverts the one with the highest ID.
const migrations = [1, 2, 3].map((step) => class {
  name = `Step170000000000${step}`
  up = (runner) => runner.query(`CREATE TABLE step_${step} (id int PRIMARY KEY)`)
  down = (runner) => runner.query(`DROP TABLE step_${step}`)
})
for (const count of [1, 2, 3]) {
  const source = await open(false, count % 2, migrations.slice(0, count))
  await source.runMigrations()
  if (count === 3) {
    await source.undoLastMigration()
    const left = await source.query(`SELECT tablename FROM pg_tables WHERE tablename LIKE 'step%' ORDER BY 1`)
    assert.deepEqual(left.map((row) => row.tablename), ['step_1', 'step_2'])
  }
  await source.destroy()
}

for (const later of [false, true]) {
  const source = await open(later)
  await source.synchronize()
  const left = await source.driver.createSchemaBuilder().log()
  assert.deepEqual(left.upQueries.map((query) => query.query), [])
  await source.destroy()
}

const [source, other] = [await open(true), await open(true, 1)]
await Promise.all(Array.from({ length: 8 }, async (_, client) => {
  for (let turn = 0; turn < 10; turn++) {
    await (client % 2 ? other : source).transaction(async (manager) => {
      await manager.upsert('Customer', { name: 'Ann', level: 'old' }, ['name'])
      const customer = await manager.findOneOrFail('Customer', { where: { name: 'Ann' }, lock: { mode: 'pessimistic_write' } })
      await manager.save('Purchase', { customer, price: '2.50', lines: [{ client, turn }], labels: ['x'] })
      customer.orders += 1
      await manager.save('Customer', customer)
    })
  }
}))

const [customer] = await source.getRepository('Customer').find({ relations: { purchases: true } })
assert.deepEqual([customer.orders, customer.purchases.length, customer.level], [80, 80, 'old'])
const { sum } = await source.getRepository('Purchase').createQueryBuilder('p').select('sum(p.price)', 'sum')
  .where('p.labels @> :labels', { labels: ['x'] }).getRawOne()
assert.equal(sum, '200.00')
await source.getRepository('Purchase').softRemove(customer.purchases[0])
assert.equal(await source.getRepository('Purchase').count(), 79)
assert.equal(await source.getRepository('Purchase').count({ withDeleted: true }), 80)
await source.getRepository('Customer').remove(customer)
assert.equal(await source.getRepository('Purchase').count({ withDeleted: true }), 0)
await other.destroy()
await source.dropDatabase()
await source.destroy()
console.log('a migration reverted; entities synchronized twice; 8 clients insert, upsert and lock for 80 rows')
