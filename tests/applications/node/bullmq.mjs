// BullMQ: plain jobs, retries, delays, a rate limit and flows. Every job runs as often as it should, and its event arrives.
import assert from "node:assert/strict";
import { FlowProducer, Queue, QueueEvents, Worker } from "bullmq";
import { connect, logged, mode, range, serve, until } from "./rounds.mjs";

const DELAY_MS = 300;
const LIMITER = { max: 2, duration: 150 };
// The server's clock has a resolution of one millisecond, at both ends of a window.
const ROUNDING_MS = 2;

const connection = connect({ standalone: { maxRetriesPerRequest: null } });
/** @type {Map<string, number[]>} when each attempt of a job started */
const starts = new Map();
/** @type {Map<string, unknown>} the result or the final error of each job, from the event stream */
const outcomes = new Map();

/**
 * @param {import("bullmq").Job} job
 * @returns {Promise<number>}
 */
async function work(job) {
  starts.set(job.id, [...(starts.get(job.id) ?? []), Date.now()]);
  if (job.attemptsMade < (job.data.failures ?? 0)) throw new Error("planned failure");
  if (job.name === "sum") return Object.values(await job.getChildrenValues()).reduce((sum, value) => sum + value, 0);
  return job.data.value * 2;
}

/**
 * A queue with a worker and a listener.
 * @param {string} name
 * @param {object} options of the worker
 * @returns {Queue}
 */
function open(name, options) {
  // No lock expires on a slow machine, and the worker does not pause for the default 15 s after a connection error.
  logged(new Worker(name, work, { connection, concurrency: 3, lockDuration: 600_000, runRetryDelay: 100, ...options }));
  logged(new QueueEvents(name, { connection, lastEventId: "0-0" }))
    .on("completed", ({ jobId, returnvalue }) => outcomes.set(jobId, returnvalue))
    .on("failed", ({ jobId, failedReason }) => outcomes.set(jobId, failedReason));
  return logged(new Queue(name, { connection }));
}

// In a cluster, BullMQ needs a hash tag in the name. In a pinned database it must work without one.
const tagged = (name) => (mode === "gateway" ? name : `{${name}}`);
const queue = open(tagged("bullmq-jobs"), {});
const limited = open(tagged("bullmq-limited"), { limiter: LIMITER });
const flows = logged(new FlowProducer({ connection }));

/**
 * @param {import("bullmq").Job} job
 * @param {unknown} outcome
 * @param {number} attempts
 * @returns {Promise<number>} when the first attempt started
 */
async function expect(job, outcome, attempts = 1) {
  await until(`job ${job.id} has ended`, () => outcomes.has(job.id));
  assert.equal(outcomes.get(job.id), outcome, `outcome of ${job.id}`);
  assert.equal(starts.get(job.id).length, attempts, `attempts of ${job.id}`);
  assert.equal(await job.getState(), typeof outcome === "number" ? "completed" : "failed");
  return starts.get(job.id)[0];
}

/** @type {Record<string, (id: string) => Promise<void>>} */
const features = {
  async plain(id) {
    const jobs = await Promise.all(range(5).map((value) => queue.add("double", { value }, { jobId: `${id}-${value}` })));
    for (const job of jobs) await expect(job, job.data.value * 2);
  },
  async retries(id) {
    const options = { attempts: 3, backoff: { type: "exponential", delay: 20 } };
    await expect(await queue.add("double", { value: 4, failures: 2 }, { ...options, jobId: `${id}-recovers` }), 8, 3);
    await expect(await queue.add("double", { failures: 3 }, { ...options, jobId: `${id}-fails` }), "planned failure", 3);
  },
  async delay(id) {
    const added = Date.now();
    const started = await expect(await queue.add("double", { value: 1 }, { jobId: id, delay: DELAY_MS }), 2);
    assert.ok(started - added >= DELAY_MS, `a delayed job started after ${started - added} ms`);
  },
  async limit(id) {
    const added = Date.now();
    const jobs = await Promise.all(range(3 * LIMITER.max + 1).map((value) => limited.add("double", { value }, { jobId: `${id}-${value}` })));
    const last = Math.max(...(await Promise.all(jobs.map((job) => expect(job, job.data.value * 2)))));
    // They need four windows. The first may have begun earlier, and the last has only begun.
    assert.ok(last - added >= 2 * (LIMITER.duration - ROUNDING_MS), `${jobs.length} limited jobs started within ${last - added} ms`);
  },
  async flow(id) {
    const node = (name, suffix, rest) => ({ name, queueName: queue.name, data: {}, opts: { jobId: `${id}-${suffix}` }, ...rest });
    const leaf = (value) => node("double", value, { data: { value } });
    const { job } = await flows.add(node("sum", "root", { children: [leaf(1), node("sum", "branch", { children: [leaf(2), leaf(3)] })] }));
    await expect(job, 12);
  },
};

await serve(async (number) => {
  await Promise.all(Object.entries(features).map(([name, check]) => check(`${name}-${number}`)));
  const none = { waiting: 0, active: 0, delayed: 0 };
  assert.deepEqual(await queue.getJobCounts("completed", "failed", ...Object.keys(none)), { completed: 12 * number, failed: number, ...none });
});
