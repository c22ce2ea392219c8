// Sequelize: synchronize models with enums, alter them twice, and run forty concurrent transactions on one row.
import assert from 'node:assert/strict'
import { DataTypes, Op, Sequelize } from 'sequelize'

const sequelize = new Sequelize(process.env.DATABASE_URL, { logging: false, pool: { max: 8 } })
const Customer = sequelize.define('Customer', {
  name: { type: DataTypes.STRING, unique: true },
  level: { type: DataTypes.ENUM('new', 'old'), defaultValue: 'new' },
  labels: DataTypes.ARRAY(DataTypes.STRING),
  facts: DataTypes.JSONB,
  seats: DataTypes.RANGE(DataTypes.INTEGER),
  orders: { type: DataTypes.INTEGER, defaultValue: 0 },
}, { paranoid: true, indexes: [{ using: 'gin', fields: ['facts'] }, { fields: ['level', 'orders'] }] })
const Purchase = sequelize.define('Purchase', { price: DataTypes.DECIMAL(10, 2) })
const Tag = sequelize.define('Tag', { name: DataTypes.STRING })
Customer.hasMany(Purchase)
Purchase.belongsTo(Customer)
Purchase.belongsToMany(Tag, { through: 'PurchaseTag' })
Tag.belongsToMany(Purchase, { through: 'PurchaseTag' })

await sequelize.sync()
for (const _ of [1, 2]) await sequelize.sync({ alter: true })

const times = (count, work) => Promise.all(Array.from({ length: count }, (_, number) => work(number)))
const ann = await Customer.create({ name: 'Ann', labels: ['a', 'b'], facts: { city: { zip: 1 } }, seats: [1, 5] })
await times(40, (number) => Customer.findCreateFind({ where: { name: `guest ${number % 4}` } }))
const tags = await times(40, (number) => Tag.findOrCreate({ where: { id: 100 + number % 4 } }))
assert.equal(tags.filter(([, isNew]) => isNew).length, 4)
assert.equal(await Customer.count(), 5)
await times(40, () => sequelize.transaction(async (transaction) => {
  const customer = await Customer.findByPk(ann.id, { lock: transaction.LOCK.UPDATE, transaction })
  await customer.update({ orders: customer.orders + 1 }, { transaction })
  await Purchase.create({ price: '2.50', CustomerId: ann.id }, { transaction })
}))
await times(40, () => Customer.increment('orders', { where: { id: ann.id } }))
await Customer.bulkCreate([{ name: 'Ann', level: 'old' }, { name: 'Bob' }], { updateOnDuplicate: ['level'] })
await ann.createPurchase({ price: '9.99', Tags: [{ name: 'late' }] }, { include: [Tag] })
const [found, ...others] = await Customer.findAll({
  where: { facts: { city: { zip: 1 } }, labels: { [Op.contains]: ['a'] }, seats: { [Op.contains]: 2 }, name: { [Op.iLike]: 'a%' } },
  include: { model: Purchase, include: [Tag] } })
assert.equal(others.length, 0)
assert.deepEqual([found.orders, found.level, found.Purchases.length], [80, 'old', 41])
assert.equal(found.Purchases.find((purchase) => purchase.price === '9.99').Tags[0].name, 'late')
await found.destroy()
assert.equal(await Customer.count(), 5)
await sequelize.drop({})
await sequelize.close()
console.log('models synchronized and altered twice; 40 transactions concurrently on one row')
