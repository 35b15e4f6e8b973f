// BullMQ, for ../switchover.py: works off the jobs that the last visit has left in each state, and leaves new ones.
import assert from "node:assert/strict";
import { once } from "node:events";
import { createInterface } from "node:readline";
import { FlowProducer, Queue, Worker } from "bullmq";
import { connect, logged, range } from "./rounds.mjs";

// Enough queues that every shard of both clusters has one.
const QUEUES = 8;
const DAY_MS = 86_400_000;
const TOKEN = "visitor";
/** The result of each job of a visit. */
const RESULTS = { first: 2, second: 4, left: 6, right: 8, delayed: 10, sum: 14, prioritized: 12 };
const JOBS = Object.keys(RESULTS).length;

const connection = connect();
const flows = logged(new FlowProducer({ connection }));

/**
 * @param {Queue} queue
 * @param {number} visit
 * @returns {Promise<void>}
 */
async function leaveJobs(queue, visit) {
  const job = (name, options) => ({
    name,
    queueName: queue.name,
    data: { value: RESULTS[name] / 2 },
    opts: { jobId: `${name}-${visit}`, ...options },
  });
  const single = [job("first"), job("second"), job("delayed", { delay: DAY_MS }), job("prioritized", { priority: 5 })];
  for (const { name, data, opts } of single) await queue.add(name, data, opts);
  await flows.add({ ...job("sum"), data: {}, children: [job("left"), job("right")] });
}

/**
 * @param {Queue} queue
 * @param {number} visit the one that has left the jobs
 * @returns {Promise<void>}
 */
async function workOff(queue, visit) {
  const counts = { waiting: 4, delayed: 1, prioritized: 1, "waiting-children": 1, active: 0, failed: 0, completed: JOBS * visit };
  const found = await queue.getJobCounts(...Object.keys(counts));
  for (const [state, count] of Object.entries(counts)) assert.equal(found[state], count, `${state} jobs of ${queue.name}`);
  await (await queue.getJob(`delayed-${visit}`)).promote();
  const worker = logged(new Worker(queue.name, null, { connection, lockDuration: DAY_MS }));
  for (const done of range(JOBS)) {
    const job = await worker.getNextJob(TOKEN, { block: false });
    assert.ok(job, `${queue.name} has only ${done} jobs`);
    const children = Object.values(await job.getChildrenValues());
    await job.moveToCompleted(job.name === "sum" ? children.reduce((sum, value) => sum + value, 0) : job.data.value * 2, TOKEN, false);
  }
  assert.ok(!(await worker.getNextJob(TOKEN, { block: false })), "a job runs twice");
}

const [line] = await once(createInterface({ input: process.stdin }), "line");
const earlier = Number(line);
for (const number of range(QUEUES)) {
  const queue = logged(new Queue(`{bullmq-${number}}`, { connection }));
  if (earlier > 0) await workOff(queue, earlier - 1);
  for (const visit of range(earlier)) {
    for (const [name, result] of Object.entries(RESULTS)) {
      const job = await queue.getJob(`${name}-${visit}`);
      assert.deepEqual([job?.returnvalue, job?.attemptsMade], [result, 1], `${name}-${visit} of ${queue.name}`);
    }
  }
  await leaveJobs(queue, earlier);
}
console.log("done");
