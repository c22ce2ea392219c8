// pg-boss: three instances install its schema concurrently, then work on shared and on partitioned queues.
import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import * as library from "pg-boss";

const PgBoss = library.PgBoss ?? library.default; // npm chooses the version by that of Node.js
const JOBS = 90;
const errors = [];
const bosses = [0, 1, 2].map(() => new PgBoss(process.env.DATABASE_URL).on("error", (error) => errors.push(error)));
await Promise.all(bosses.map((boss) => boss.start()));
const [first, second] = bosses;

await first.createQueue("dead");
await first.createQueue("mail", { retryLimit: 1, retryDelay: 0, deadLetter: "dead" });
await first.createQueue("reports", { partition: true });
await first.createQueue("short", { policy: "short", partition: true });

const done = [];
const dead = [];
const polling = { batchSize: 5, pollingIntervalSeconds: 0.5 };
for (const boss of bosses) {
  await boss.work("reports", polling, async (jobs) => void done.push(...jobs.map((job) => job.data.n)));
  await boss.work("dead", polling, async (jobs) => void dead.push(...jobs.map((job) => job.data.to)));
  await boss.work("mail", { pollingIntervalSeconds: 0.5 }, async () => assert.fail("undeliverable"));
}
const numbers = [...Array(JOBS).keys()];
await Promise.all(numbers.map((n) => bosses[n % 3].send("reports", { n }, { priority: n % 4 })));
const failing = await second.send("mail", { to: "unknown" });
const sent = await Promise.all(bosses.map((boss) => boss.send("short", {})));
assert.equal(sent.filter(Boolean).length, 1, "a short queue holds one job");

for (let round = 0; round < 600 && (done.length < JOBS || !dead.length); round++) await sleep(200);
assert.deepEqual(done.toSorted((a, b) => a - b), numbers, "each job runs once");
assert.deepEqual(dead, ["unknown"]);
const job = await first.getJobById("mail", failing);
assert.deepEqual([job.state, job.retryCount], ["failed", 1]);

await first.schedule("reports", "0 3 * * *", { n: -1 });
assert.equal((await second.getSchedules()).length, 1);
await (first.supervise ?? first.maintain).call(first);
assert.deepEqual(errors, []); // Other instances may go on using a deleted queue until their caches expire.
await first.createQueue("unused", { partition: true });
await second.deleteQueue("unused");
assert.equal(await first.getQueue("unused"), null);

await Promise.all(bosses.map((boss) => boss.stop()));
console.log(`${JOBS} jobs ran once each on 3 instances; a retry, a dead letter, a short queue and maintenance worked`);
