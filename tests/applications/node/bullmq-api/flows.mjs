// Scenarios about parents and children. Their scripts use keys that they do not declare, also those of other queues.
import assert from "node:assert/strict";
import { range } from "../rounds.mjs";
import { assertFields, ids, producer, TOKEN } from "./fixture.mjs";

/** @typedef {(fixture: import("./fixture.mjs").Fixture) => Promise<void>} Scenario */
/** @typedef {import("bullmq").FlowJob} FlowJob */

/**
 * @param {import("bullmq").Queue} queue
 * @param {string} id
 * @param {FlowJob[]} [children]
 * @param {object} [options]
 * @returns {FlowJob}
 */
function node(queue, id, children, options) {
  return { name: id, queueName: queue.name, data: {}, opts: { jobId: id, ...options }, children };
}

/** @type {Scenario} */
export async function acrossQueues(fixture) {
  const { queue } = fixture;
  const parents = fixture.openQueue(`${fixture.name}-parents`);
  const [{ job }] = await producer.addBulk([node(parents, "root", [node(queue, "branch", [node(queue, "leaf")]), node(queue, "side")])]);
  assert.equal(await job.getState(), "waiting-children");
  const tree = await producer.getFlow({ id: "root", queueName: parents.name });
  const shape = tree.children.map(({ job, children = [] }) => [job.id, ...children.map((child) => child.job.id)]);
  assert.deepEqual(shape.sort(), [["branch", "leaf"], ["side"]]);

  await fixture.complete("side", "leaf");
  assert.deepEqual(await job.getDependenciesCount(), { processed: 1, unprocessed: 1, ignored: 0, failed: 0 });
  assertFields(await job.getDependencies(), { processed: { [queue.toKey("side")]: "SIDE" }, unprocessed: [queue.toKey("branch")] });
  fixture.openWorker(async (root) => Object.values(await root.getChildrenValues()).sort(), {}, parents);
  await fixture.complete("branch");
  assertFields(await fixture.awaitState("root", "completed", parents), { returnvalue: ["BRANCH", "SIDE"] });
}

/** @type {Scenario} */
export async function failingChildren(fixture) {
  const { queue } = fixture;
  const parents = fixture.openQueue(`${fixture.name}-parents`);
  const failChild = async (id, options) => {
    const { job } = await producer.add(node(parents, id, [node(queue, `${id}-child`, undefined, options)]));
    await fixture.fail(`${id}-child`);
    return job;
  };
  const stuck = await failChild("stuck", {});
  assert.equal(await stuck.getState(), "waiting-children");
  const ignores = await failChild("ignores", { ignoreDependencyOnFailure: true });
  assert.deepEqual(await ignores.getIgnoredChildrenFailures(), { [queue.toKey("ignores-child")]: "ignores-child broke" });
  const forgets = await failChild("forgets", { removeDependencyOnFailure: true });
  assert.deepEqual(await forgets.getDependenciesCount(), { processed: 0, unprocessed: 0, ignored: 0, failed: 0 });
  await failChild("continues", { continueParentOnFailure: true });
  const fails = await failChild("fails", { failParentOnFailure: true });
  assertFields(await fails.getDependencies(), { failed: [queue.toKey("fails-child")] });

  fixture.openWorker(async () => {}, {}, parents);
  assertFields(await fixture.awaitState("fails", "failed", parents), { failedReason: `child ${queue.toKey("fails-child")} failed` });
  for (const id of ["continues", "forgets", "ignores"]) await fixture.awaitState(id, "completed", parents);
  assert.deepEqual(ids(await parents.getWaitingChildren()), ["stuck"]);
  await (await queue.getJob("stuck-child")).retry();
  await fixture.complete("stuck-child");
  await fixture.awaitState("stuck", "completed", parents);
}

/** @type {Scenario} */
export async function childrenOfAnActiveJob(fixture) {
  await fixture.add("parent");
  const parent = await fixture.take("parent");
  assert.equal(await parent.moveToWaitingChildren(TOKEN), false);
  await fixture.add("child", { parent: { id: "parent", queue: fixture.queue.qualifiedName } });
  await assert.rejects(parent.moveToCompleted(1, TOKEN, false), /pending dependencies/);
  assert.equal(await parent.moveToWaitingChildren(TOKEN), true);
  await fixture.assertCounts({ waiting: 1, "waiting-children": 1 });
  await fixture.complete("child", "parent");
  await assert.rejects(fixture.add("stray", { parent: { id: "absent", queue: fixture.queue.qualifiedName } }), /Missing key for parent/);
}

/** @type {Scenario} */
export async function removedChildren(fixture) {
  const { queue } = fixture;
  const { children } = await producer.add(node(queue, "freed", [node(queue, "detached")]));
  assert.equal(await children[0].job.removeChildDependency(), true);
  await fixture.complete("freed", "detached");

  const { job } = await producer.add(node(queue, "root", ["done", "busy", "ready"].map((id) => node(queue, id))));
  await fixture.complete("done");
  const busy = await fixture.take("busy");
  await job.removeUnprocessedChildren();
  await fixture.assertCounts({ completed: 3, active: 1, "waiting-children": 1 });
  await assert.rejects(job.remove(), /locked/);
  await busy.moveToWait(TOKEN);
  await job.remove();
  await fixture.assertCounts({ completed: 2 });
}

/** @type {Scenario} */
export async function pagesOfChildren(fixture) {
  const { queue } = fixture;
  const children = range(25).map((number) => `child-${number}`);
  await producer.add(node(queue, "root", children.map((id) => node(queue, id))));
  await fixture.complete(...children.slice(0, 3));
  const processed = await queue.getDependencies("root", "processed", 0, -1);
  assert.deepEqual(processed.items.map(({ v }) => v).sort(), ["CHILD-0", "CHILD-1", "CHILD-2"]);

  // The order of a set is not specified, and can differ on the next primary. So the pages are not compared with each other.
  const pending = children.slice(3).map((id) => queue.toKey(id));
  assert.deepEqual(ids((await queue.getDependencies("root", "pending", 0, -1)).items).sort(), pending.sort());
  for (const [start, length] of [[0, 10], [10, 10], [20, 2]]) {
    const { items, jobs, total } = await queue.getDependencies("root", "pending", start, start + 9);
    assert.deepEqual([new Set(ids(items)).intersection(new Set(pending)).size, total], [length, pending.length]);
    assert.deepEqual(jobs.map(({ name }) => queue.toKey(name)), ids(items));
  }
}
