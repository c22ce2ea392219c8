// TypeORM: synchronize entities, change them, check that no difference remains, and run eight concurrent clients.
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
const open = (later) => new DataSource({
  type: 'postgres', url: process.env.DATABASE_URL, entities: entities(later), poolSize: 8 }).initialize()

for (const later of [false, true]) {
  const source = await open(later)
  await source.synchronize()
  const left = await source.driver.createSchemaBuilder().log()
  assert.deepEqual(left.upQueries.map((query) => query.query), [])
  await source.destroy()
}

const source = await open(true)
await Promise.all(Array.from({ length: 8 }, async (_, client) => {
  for (let turn = 0; turn < 10; turn++) {
    await source.transaction(async (manager) => {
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
await source.dropDatabase()
await source.destroy()
console.log('entities synchronized, changed and synchronized again; 8 clients insert, upsert and lock for 80 rows')
