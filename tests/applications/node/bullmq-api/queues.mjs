// Scenarios about a whole queue: its getters, limits, schedulers and metrics, and the ways to empty it.
import assert from "node:assert/strict";
import { mock } from "node:test";
import { range } from "../rounds.mjs";
import { assertFields, connection, DAY_MS, HOUR_MS, ids, TOKEN } from "./fixture.mjs";

/** @typedef {(fixture: import("./fixture.mjs").Fixture) => Promise<void>} Scenario */

const MINUTE_MS = 60_000;

/** @type {Scenario} */
export async function pages(fixture) {
  const { queue } = fixture;
  const added = ids(await queue.addBulk(range(30).map((value) => ({ name: "bulk", data: { value } }))));
  assert.deepEqual(added, range(30).map((value) => `${value + 1}`));
  await fixture.add("later", { delay: DAY_MS });
  assert.equal(await queue.count(), 31);
  assert.deepEqual(ids(await queue.getWaiting(10, 19)), added.slice(10, 20));
  assert.deepEqual(ids(await queue.getJobs(["waiting"], 0, 2, false)), ["30", "29", "28"]);
  assert.deepEqual(await queue.getRanges(["waiting", "delayed"], 0, 1, true), ["1", "2", "later"]);
  assert.match(await queue.exportPrometheusMetrics(), /state="waiting"} 30\n/);
}

/** @type {Scenario} */
export async function pause(fixture) {
  const { queue } = fixture;
  await fixture.add("before");
  await queue.pause();
  await fixture.add("during", { priority: 1 });
  assert.equal(await queue.isPaused(), true);
  await fixture.take(undefined);
  await queue.resume();
  assert.equal(await queue.isPaused(), false);
  await fixture.complete("before", "during");
}

/** @type {Scenario} */
export async function globalConcurrency(fixture) {
  const { queue } = fixture;
  await queue.setGlobalConcurrency(2);
  for (const id of ["a", "b", "c", "d"]) await fixture.add(id);
  const first = await fixture.take("a");
  assert.equal(await queue.isMaxed(), false);
  await fixture.take("b");
  assert.equal(await queue.isMaxed(), true);
  await fixture.take(undefined);
  await first.moveToCompleted(1, TOKEN, false);
  await fixture.take("c");
  await queue.removeGlobalConcurrency();
  await fixture.take("d");
}

/** @type {Scenario} */
export async function rateLimit(fixture) {
  const { queue } = fixture;
  const assertLimitedFor = async (duration) => {
    const ttl = await queue.getRateLimitTtl();
    assert.ok(ttl > duration - HOUR_MS && ttl <= duration, `the limit lasts for ${ttl} ms`);
    // A worker that has seen the limit does not ask again, so each attempt needs a new one.
    assert.equal(await fixture.openWorker(null).getNextJob(TOKEN, { block: false }), undefined);
  };
  await queue.setGlobalRateLimit(2, DAY_MS);
  assert.deepEqual(await queue.getGlobalRateLimit(), { max: 2, duration: DAY_MS });
  for (const id of ["a", "b", "c", "d"]) await fixture.add(id);
  await fixture.complete("a", "b");
  await assertLimitedFor(DAY_MS);
  assert.equal(await queue.removeRateLimitKey(), 1);
  await fixture.complete("c");
  await queue.rateLimit(2 * DAY_MS);
  await assertLimitedFor(2 * DAY_MS);
  await queue.removeGlobalRateLimit();
  await fixture.complete("d");
}

/** @type {Scenario} */
export async function schedulers(fixture) {
  const { queue } = fixture;
  const startDate = Date.UTC(new Date().getUTCFullYear() + 2, 5);
  const next = Date.UTC(new Date(startDate).getUTCFullYear() + 1, 0);
  await queue.upsertJobScheduler("yearly", { pattern: "0 0 1 1 *", tz: "UTC", startDate });
  const first = await queue.upsertJobScheduler("daily", { every: DAY_MS }, { name: "report", data: { pages: 3 } });
  assertFields(await queue.getJobScheduler("yearly"), { pattern: "0 0 1 1 *", tz: "UTC", next, iterationCount: 1 });
  assert.deepEqual((await queue.getJobSchedulers(0, -1, true)).map(({ key }) => key), ["daily", "yearly"]);

  assertFields(await fixture.take(first.id), { name: "report", data: { pages: 3 }, repeatJobKey: "daily" });
  assertFields(await queue.getJobScheduler("daily"), { every: DAY_MS, iterationCount: 2 });
  await fixture.assertCounts({ active: 1, delayed: 2 });
  await queue.upsertJobScheduler("yearly", { pattern: "0 0 2 1 *", tz: "UTC", startDate });
  const second = (await queue.getDelayed())[1];
  assert.equal(second.id, `repeat:yearly:${next + DAY_MS}`);
  await assert.rejects(second.remove(), /belongs to a job scheduler/);

  for (const isRemoved of [true, false]) assert.equal(await queue.removeJobScheduler("daily"), isRemoved);
  assert.equal(await queue.getJobSchedulersCount(), 1);
  await fixture.assertCounts({ active: 1, delayed: 1 });
}

/** @type {Scenario} */
export async function metrics(fixture) {
  const worker = fixture.openWorker(null, { metrics: { maxDataPoints: 10 } });
  // A data point covers a minute of the client's clock.
  const start = Date.now();
  for (const [index, minute] of [0, 0, 1, 4].entries()) {
    await fixture.add(`job-${index}`);
    const job = await worker.getNextJob(TOKEN, { block: false });
    const clock = mock.method(Date, "now", () => start + minute * MINUTE_MS);
    await job.moveToCompleted(1, TOKEN, false);
    clock.mock.restore();
  }
  const meta = { count: 4, prevCount: 3, prevTS: start + 4 * MINUTE_MS };
  assert.deepEqual(await fixture.queue.getMetrics("completed"), { meta, data: [0, 0, 1, 2], count: 4 });
  assertFields(await fixture.queue.getMetrics("failed"), { data: [], count: 0 });
}

/** @type {Scenario} */
export async function drainAndClean(fixture) {
  const { queue } = fixture;
  for (const id of ["a", "b", "c", "broken"]) await fixture.add(id);
  await fixture.complete("a", "b", "c");
  await fixture.fail("broken");
  await fixture.add("old", { timestamp: Date.now() - DAY_MS });
  await fixture.add("new");
  await fixture.add("urgent", { priority: 1 });
  await fixture.add("later", { delay: DAY_MS });

  assert.deepEqual(await queue.clean(HOUR_MS, 0, "wait"), ["old"]);
  assert.deepEqual(await queue.clean(HOUR_MS, 0, "completed"), []);
  // A negative grace period includes the jobs of this millisecond.
  assert.deepEqual(await queue.clean(-HOUR_MS, 2, "completed"), ["a", "b"]);
  assert.deepEqual(await queue.clean(-HOUR_MS, 0, "failed"), ["broken"]);
  await queue.drain();
  await fixture.assertCounts({ completed: 1, delayed: 1 });
  await queue.drain(true);
  await fixture.assertCounts({ completed: 1 });
}

/** @type {Scenario} */
export async function orphans(fixture) {
  const { queue } = fixture;
  await fixture.add("kept");
  await (await fixture.add("orphan")).log("line");
  await connection.lrem(queue.toKey("wait"), 0, "orphan");
  assert.equal(await queue.removeOrphanedJobs(), 1);
  assert.deepEqual(await connection.keys(queue.toKey("orphan*")), []);
  await fixture.complete("kept");
}

/** @type {Scenario} */
export async function obliterate(fixture) {
  const { queue } = fixture;
  for (const id of ["done", "broken", "busy", "ready"]) await (await fixture.add(id)).log("line");
  await fixture.add("urgent", { priority: 1 });
  await fixture.add("later", { delay: DAY_MS });
  await fixture.complete("done");
  await fixture.fail("broken");
  const busy = await fixture.take("busy");
  await assert.rejects(queue.obliterate(), /active jobs/);
  await busy.moveToWait(TOKEN);
  await queue.obliterate({ count: 2 });
  assert.deepEqual(await connection.keys(queue.toKey("*")), []);
}
