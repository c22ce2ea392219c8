// BullMQ on its PostgreSQL backend: two instances add jobs in turn and together, and then both work on them.
// The second instance uses OTHER_REGION_URL if it is set.
import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { createPostgresBackend, Queue, setDefaultBackendFactory, Worker } from "bullmq";

setDefaultBackendFactory(createPostgresBackend);
const urls = [process.env.DATABASE_URL, process.env.OTHER_REGION_URL ?? process.env.DATABASE_URL];
const errors = [];
const watched = (emitter) => emitter.on("error", (error) => errors.push(error));
const numbers = (count) => [...Array(count).keys()];

// BullMQ adds its search_path to `options`, which node-postgres would replace with those of the URL.
function connectionTo(text) {
  const url = new URL(text);
  const options = url.searchParams.get("options") ?? undefined;
  url.searchParams.delete("options");
  return { connectionString: url.href, options, migrate: true };
}

async function openQueues(name) {
  const queues = [];
  for (const url of urls) {
    const queue = watched(new Queue(name, { connection: connectionTo(url) }));
    await queue.waitUntilReady();
    queues.push(queue);
  }
  return queues;
}

// Returns the numbers of the jobs in the order in which they ran.
async function work(name, workerUrls, count) {
  const done = [];
  const run = async (job) => void done.push(job.data.n);
  const workers = workerUrls.map((url) => watched(new Worker(name, run, { connection: connectionTo(url) })));
  while (done.length < count && !errors.length) await sleep(50);
  await Promise.all(workers.map((worker) => worker.close()));
  assert.deepEqual(errors, []);
  return done;
}

const ordered = await openQueues("ordered");
for (const n of numbers(16)) await ordered[n % 2].add("job", { n });
assert.deepEqual(await work("ordered", urls.slice(1), 16), numbers(16), "jobs run in the order of their addition");

const shared = await openQueues("shared");
await Promise.all(shared.map(async (queue, instance) => {
  for (const n of numbers(30)) await queue.add("job", { n: 30 * instance + n });
}));
const done = await work("shared", urls, 60);
assert.deepEqual(done.toSorted((a, b) => a - b), numbers(60), "each job runs once");
const counts = await shared[0].getJobCounts("completed", "failed", "waiting", "active");
assert.deepEqual(counts, { completed: 60, failed: 0, waiting: 0, active: 0 });

await Promise.all([...ordered, ...shared].map((queue) => queue.close()));
console.log("16 jobs of two instances ran in order, and two workers ran 60 jobs once each");
