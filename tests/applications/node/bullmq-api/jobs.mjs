// Scenarios about single jobs: their order, their changes and their states. No worker runs, so each step has one possible outcome.
import assert from "node:assert/strict";
import { until } from "../rounds.mjs";
import { assertFields, DAY_MS, HOUR_MS, ids, SHORT_MS, TOKEN } from "./fixture.mjs";

/** @typedef {(fixture: import("./fixture.mjs").Fixture) => Promise<void>} Scenario */

/** @type {Scenario} */
export async function priorities(fixture) {
  const { queue } = fixture;
  await fixture.add("low", { priority: 2 ** 21 - 1 });
  await fixture.add("high", { priority: 1 });
  await fixture.add("equal", { priority: 1 });
  await fixture.add("plain");
  await fixture.add("lifo", { lifo: true });
  const [raised, lowered] = [await fixture.add("raised", { priority: 9 }), await fixture.add("lowered")];
  assert.deepEqual(await queue.getCountsPerPriority([0, 1, 5, 9]), { 0: 3, 1: 2, 5: 0, 9: 1 });
  await raised.changePriority({ priority: 0, lifo: true });
  await lowered.changePriority({ priority: 5 });
  assert.deepEqual(ids(await queue.getPrioritized()), ["high", "equal", "lowered", "low"]);
  await fixture.complete("raised", "lifo", "plain", "high", "equal", "lowered", "low");
  await fixture.assertCounts({ completed: 7 });
}

/** @type {Scenario} */
export async function delays(fixture) {
  const { queue } = fixture;
  const order = ["promoted", "changed", "third", "fourth"];
  const [promoted, changed] = await Promise.all(order.map((id, index) => fixture.add(id, { delay: (index + 1) * DAY_MS })));
  assert.deepEqual(ids(await queue.getDelayed()), order);
  await fixture.take(undefined);

  await promoted.promote();
  await assert.rejects(promoted.promote(), /not in the delayed state/);
  await assert.rejects(promoted.changeDelay(1), /not in the delayed state/);
  await (await fixture.take("promoted")).moveToDelayed(Date.now() + 9 * DAY_MS, TOKEN);
  await changed.changeDelay(8 * DAY_MS);
  assert.deepEqual(ids(await queue.getDelayed()), ["third", "fourth", "changed", "promoted"]);

  await queue.promoteJobs({ count: 3 });
  await fixture.complete("third", "fourth", "changed", "promoted");
}

/** @type {Scenario} */
export async function retries(fixture) {
  const { queue } = fixture;
  await fixture.add("twice", { attempts: 2 });
  await fixture.add("backoff", { attempts: 2, backoff: { type: "fixed", delay: DAY_MS } });
  await fixture.add("once");
  await fixture.fail("twice", "backoff", "once", "twice");
  await fixture.assertCounts({ failed: 2, delayed: 1 });
  const twice = await queue.getJob("twice");
  assertFields(twice, { attemptsMade: 2, attemptsStarted: 2, failedReason: "twice broke" });
  assert.equal(twice.stacktrace.length, 2);
  assertFields(await queue.getJob("backoff"), { attemptsMade: 1, delay: DAY_MS });

  await twice.retry("failed", { resetAttemptsMade: true });
  await assert.rejects(twice.retry("failed"), /not in the failed state/);
  assertFields(await queue.getJob("twice"), { attemptsMade: 0, failedReason: undefined });
  await queue.retryJobs({ count: 1, timestamp: Date.now() + DAY_MS });
  await fixture.complete("twice", "once");
  await twice.retry("completed");
  await fixture.assertCounts({ waiting: 1, completed: 1, delayed: 1 });
}

/** @type {Scenario} */
export async function dataProgressAndLogs(fixture) {
  const { queue } = fixture;
  const data = { text: "größe \u0000 🚢", large: "x".repeat(100_000), numbers: [0.1, -1, 2 ** 53 - 1], nothing: null };
  const job = await fixture.add("job", { keepLogs: 3 });
  await job.updateData(data);
  await job.updateProgress({ step: 2 });
  assertFields(await queue.getJob("job"), { data, progress: { step: 2 } });

  for (const [index, count] of [1, 2, 3, 3].entries()) assert.equal(await job.log(`line ${index}`), count);
  assert.deepEqual(await queue.getJobLogs("job"), { logs: ["line 1", "line 2", "line 3"], count: 3 });
  assert.deepEqual(await queue.getJobLogs("job", 0, 1, false), { logs: ["line 3", "line 2"], count: 3 });
  await job.clearLogs(1);
  assert.deepEqual(await queue.getJobLogs("job"), { logs: ["line 3"], count: 1 });

  await job.remove();
  assert.deepEqual(await queue.getJobLogs("job"), { logs: [], count: 0 });
  await assert.rejects(job.updateData({}), /Missing key/);
  await assert.rejects(job.updateProgress(1), /Missing key/);
  await assert.rejects(job.log("late"), /Missing key/);
}

/** @type {Scenario} */
export async function states(fixture) {
  // Without the version check, BullMQ assumes Redis 5, and uses other scripts in place of LPOS.
  const legacy = fixture.openQueue(fixture.name, { skipVersionCheck: true });
  for (const id of ["completed", "failed", "active", "waiting"]) await fixture.add(`is-${id}`);
  await fixture.add("is-delayed", { delay: DAY_MS });
  await fixture.add("is-prioritized", { priority: 1 });
  await fixture.complete("is-completed");
  await fixture.fail("is-failed");
  await fixture.take("is-active");
  for (const queue of [fixture.queue, legacy]) {
    for (const state of ["completed", "failed", "active", "waiting", "delayed", "prioritized"]) {
      const job = await queue.getJob(`is-${state}`);
      assert.equal(await job.getState(), state);
      assert.deepEqual([await job.isActive(), await job.isWaiting()], [state === "active", state === "waiting"]);
      assert.deepEqual(ids(await queue.getJobs([state])), [job.id]);
    }
    assert.equal(await queue.getJobState("absent"), "unknown");
  }
}

/** @type {Scenario} */
export async function locks(fixture) {
  const { queue } = fixture;
  await fixture.add("job");
  const job = await fixture.take("job");
  assert.deepEqual([await job.extendLock(TOKEN, HOUR_MS), await job.extendLock("other", HOUR_MS)], [1, 0]);
  await assert.rejects(job.moveToCompleted(1, "other", false), /Lock mismatch/);
  assert.equal(await queue.remove("job"), 0);
  await job.moveToWait(TOKEN);
  await fixture.assertCounts({ waiting: 1 });
  assert.equal(await queue.remove("job"), 1);
  await fixture.assertCounts({});
}

/** @type {Scenario} */
export async function deduplication(fixture) {
  const { queue } = fixture;
  const add = async (id, deduplication, options) => (await fixture.add(id, { deduplication, ...options })).id;
  assert.deepEqual([await add("first", { id: "simple" }), await add("second", { id: "simple" })], ["first", "first"]);
  await fixture.complete("first");
  assert.equal(await add("third", { id: "simple" }), "third");
  assert.equal(await (await queue.getJob("first")).removeDeduplicationKey(), false);
  assert.equal(await (await queue.getJob("third")).removeDeduplicationKey(), true);

  await add("throttled", { id: "throttle", ttl: DAY_MS });
  await fixture.complete("third", "throttled");
  assert.equal(await add("dropped", { id: "throttle", ttl: DAY_MS }), "throttled");
  await add("brief", { id: "expiring", ttl: SHORT_MS });
  await until("the deduplication key has expired", async () => (await queue.getDeduplicationJobId("expiring")) === null);
  await fixture.complete("brief");

  for (const id of ["replaced", "latest"]) await add(id, { id: "debounce", ttl: DAY_MS, extend: true, replace: true }, { delay: DAY_MS });
  assert.deepEqual(ids(await queue.getDelayed()), ["latest"]);
  assert.equal(await queue.getJob("replaced"), undefined);

  await add("running", { id: "last", keepLastIfActive: true });
  const running = await fixture.take("running");
  for (const id of ["skipped", "kept"]) assert.equal(await add(id, { id: "last", keepLastIfActive: true }), "running");
  await running.moveToCompleted(1, TOKEN, false);
  assert.deepEqual((await queue.getWaiting()).map(({ name }) => name), ["kept"]);
}

/** @type {Scenario} */
export async function retention(fixture) {
  for (const id of ["a", "b", "c"]) await fixture.add(id, { removeOnComplete: { count: 2, age: DAY_MS / 1000 } });
  await fixture.add("d", { removeOnComplete: true });
  await fixture.add("e", { removeOnFail: true });
  await fixture.complete("a", "b", "c", "d");
  await fixture.fail("e");
  await fixture.assertCounts({ completed: 2 });
  assert.deepEqual(ids(await fixture.queue.getCompleted()), ["c", "b"]);
  for (const id of ["a", "d", "e"]) assert.equal(await fixture.queue.getJob(id), undefined);
}
