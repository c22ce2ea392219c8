// Listen with node-postgres, send two notifications, print the received ones, and exit.
//   node listen.js PORT
const { Client } = require('pg');

(async () => {
  const client = new Client({ host: '127.0.0.1', port: Number(process.argv[2]), user: 'postgres', database: 'postgres' });
  const heard = [];
  client.on('notification', ({ channel, payload }) => {
    heard.push(`${channel} ${payload}`);
    if (heard.length === 2) {
      console.log(heard.join(', '));
      client.end();
    }
  });
  await client.connect();
  await client.query('LISTEN news');
  await client.query("NOTIFY news, 'one'");
  await client.query('SELECT pg_notify($1, $2)', ['news', 'two']);
})();
