// Read COUNT rows from a slot with pg-logical-replication, print their values, and acknowledge them.
//   node follow.js PORT SLOT PUBLICATION COUNT
const { LogicalReplicationService, PgoutputPlugin } = require('pg-logical-replication');

const [port, slot, publication, count] = process.argv.slice(2);
const service = new LogicalReplicationService(
  { host: '127.0.0.1', port: Number(port), user: 'postgres', database: 'postgres' },
  { acknowledge: { auto: false, timeoutSeconds: 0 } },
);
const values = [];
let ended = false;
service.on('data', async (lsn, message) => {
  if (ended) return;
  if (message.tag === 'insert') values.push(message.new.v);
  if (message.tag === 'commit' && values.length >= Number(count)) {
    ended = true;
    await service.acknowledge(lsn);
    await service.stop();
    console.log(values.join(' '));
    process.exit(0);
  }
});
service.on('error', (error) => { console.error(error.message); process.exit(1); });
service.subscribe(new PgoutputPlugin({ protoVersion: 1, publicationNames: [publication] }), slot).catch((error) => {
  console.error(error.message);
  process.exit(1);
});
