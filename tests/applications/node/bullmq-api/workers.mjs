// Scenarios with running workers and listeners, which block on connections of their own.
import assert from "node:assert/strict";
import { once } from "node:events";
import { QueueEventsProducer, UnrecoverableError } from "bullmq";
import { range, until } from "../rounds.mjs";
import { assertFields, connection, DAY_MS, HOUR_MS, SHORT_MS, TOKEN } from "./fixture.mjs";

/** @typedef {(fixture: import("./fixture.mjs").Fixture) => Promise<void>} Scenario */

/** @type {Scenario} */
export async function processing(fixture) {
  const { queue } = fixture;
  const runs = [];
  const double = async ({ name, data, attemptsMade }) => {
    if (name === "hopeless") throw new UnrecoverableError("no use");
    if (attemptsMade === 0 && data.value % 2 === 1) throw new Error("odd");
    runs.push(data.value);
    return 2 * data.value;
  };
  for (const name of ["left", "right"]) fixture.openWorker(double, { name, concurrency: 3, limiter: { max: 10, duration: SHORT_MS } });
  const events = fixture.openEvents();
  const opts = { attempts: 2, backoff: { type: "exponential", delay: SHORT_MS } };
  const jobs = await queue.addBulk(range(12).map((value) => ({ name: "double", data: { value }, opts })));
  for (const job of jobs) assert.equal(await job.waitUntilFinished(events), 2 * job.data.value);
  assert.deepEqual(runs.toSorted((left, right) => left - right), range(12));
  await assert.rejects((await fixture.add("hopeless", opts)).waitUntilFinished(events), /no use/);
  assertFields(await queue.getJob("hopeless"), { attemptsMade: 1 });
  await fixture.assertCounts({ completed: 12, failed: 1 });
}

/** @type {Scenario} */
export async function clientList(fixture) {
  const { queue } = fixture;
  // Behind a load balancer, each of these connections goes to another gateway.
  const [left] = ["left", "right"].map((name) => fixture.openWorker(async () => {}, { name }));
  fixture.openEvents();
  const listed = async () => (await queue.getWorkers()).map(({ rawname }) => rawname.split(":").at(-1)).sort().join();
  await until("both workers are listed", async () => (await listed()) === "left,right");
  await until("the listener is listed", async () => (await queue.getQueueEvents()).length === 1);
  await left.close();
  await until("the closed worker is not listed", async () => (await listed()) === "right");
}

/** @type {Scenario} */
export async function lockRenewal(fixture) {
  const { queue } = fixture;
  await fixture.add("job");
  const awaitRenewal = async (job, token) => {
    assert.equal(await job.extendLock(token, HOUR_MS), 1);
    await until("the worker has renewed the lock", async () => (await connection.pttl(queue.toKey("job:lock"))) > HOUR_MS);
    return "renewed";
  };
  const worker = fixture.openWorker(awaitRenewal, { lockRenewTime: SHORT_MS });
  // A renewal that is sent just after the job's end finds no lock, which BullMQ reports as an error.
  const [report] = worker.listeners("error");
  worker.off("error", report).on("error", (error) => /could not renew lock/.test(error.message) || report(error));
  assertFields(await fixture.awaitState("job", "completed"), { returnvalue: "renewed" });
}

/** @type {Scenario} */
export async function stalledJobs(fixture) {
  for (const id of ["healthy", "lost"]) await fixture.add(id);
  await fixture.take("healthy");
  const checker = fixture.openWorker(null, { skipStalledCheck: false, stalledInterval: SHORT_MS, maxStalledCount: 1 });
  await checker.startStalledCheckTimer();
  for (const stalledCounter of [1, 2]) {
    const job = await fixture.take("lost");
    const reported = once(checker, "stalled");
    await job.extendLock(TOKEN, 1);
    assert.deepEqual(await reported, ["lost", "active"]);
    assertFields(await fixture.queue.getJob("lost"), { stalledCounter });
    await assert.rejects(job.moveToCompleted(1, TOKEN, false), /Missing lock/);
  }
  fixture.openWorker(async () => {});
  assertFields(await fixture.awaitState("lost", "failed"), { failedReason: "job stalled more than allowable limit" });
  await fixture.assertCounts({ active: 1, failed: 1 });
}

/** @type {Scenario} */
export async function events(fixture) {
  const { queue } = fixture;
  const seen = [];
  const listener = fixture.openEvents();
  const names = ["added", "waiting", "delayed", "active", "progress", "completed", "failed", "retries-exhausted", "duplicated", "removed"];
  for (const name of [...names, "drained", "paused", "resumed", "cleaned", "custom"]) {
    listener.on(name, ({ jobId, data, returnvalue, failedReason, count }) => {
      seen.push([name, jobId, data, returnvalue, failedReason, count].filter(Boolean).join(" "));
    });
  }
  const job = await fixture.add("a", { delay: DAY_MS });
  await fixture.add("a");
  await job.promote();
  await job.updateProgress(50);
  await fixture.add("b");
  await fixture.complete("a");
  await fixture.fail("b");
  await queue.pause();
  await queue.resume();
  await job.remove();
  await queue.clean(-HOUR_MS, 0, "failed");
  await fixture.own(new QueueEventsProducer(queue.name, { connection })).publishEvent({ eventName: "custom", data: "end" });
  await until("the last event has arrived", () => seen.includes("custom end"));
  assert.deepEqual(seen, [
    ...["added a", "delayed a", "duplicated a", "waiting a", "progress a 50", "added b", "waiting b"],
    ...["active a", "completed a A", "active b", "failed b b broke", "retries-exhausted b", "drained"],
    ...["paused", "resumed", "removed a", "cleaned 1", "custom end"],
  ]);
}
