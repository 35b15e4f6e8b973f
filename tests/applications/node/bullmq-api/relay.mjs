// Scenarios about BullMQ's relay, which routes messages between processes. BullMQ itself puts a hash tag into most of its keys.
import assert from "node:assert/strict";
import { once } from "node:events";
import { Relay } from "bullmq";
import { until } from "../rounds.mjs";
import { assertFields, connection, DAY_MS, SHORT_MS } from "./fixture.mjs";

/** @typedef {import("./fixture.mjs").Fixture} Fixture */
/** @typedef {(fixture: Fixture) => Promise<void>} Scenario */

/**
 * @param {Fixture} fixture
 * @param {string} nodeId
 * @param {object} options
 * @returns {Promise<Relay>}
 */
async function join(fixture, nodeId, options = {}) {
  const relay = fixture.own(new Relay({ connection, namespace: fixture.name, nodeId, leaseDuration: DAY_MS, ...options }));
  await relay.waitUntilReady();
  return relay;
}

/** @type {Scenario} */
export async function messages(fixture) {
  const [sender, receiver] = [await join(fixture, "sender"), await join(fixture, "receiver")];
  const received = [];
  const record = ({ topic, data, retained }) => void received.push([topic, data, retained]);
  assertFields(await sender.publish("status", "up", { retain: DAY_MS }), { nodes: 0, endpoints: 0 });
  await receiver.subscribe("status", record);
  const orders = await receiver.subscribe("orders.*", record);
  assertFields(await sender.publish("orders.new", 1), { nodes: 1, endpoints: 1 });
  assertFields(await sender.publish("orders.new.draft", 2), { nodes: 0, endpoints: 0 });
  await sender.publish("orders.paid", 3);
  await until("the messages have arrived", () => received.length >= 3);
  assert.deepEqual(received, [["status", "up", true], ["orders.new", 1, false], ["orders.paid", 3, false]]);

  assert.deepEqual(await sender.getCounts(), { nodes: 2, subscriptions: 2, patterns: 2, retained: 1 });
  await until("the namespace is listed", async () => (await sender.getNamespaces()).includes(fixture.name));
  await until("the receiver's connection is listed", async () => (await sender.getNodeConnections("receiver")).length === 1);
  await orders.unsubscribe();
  assert.deepEqual(await sender.getPatterns(), [{ pattern: "status", subscriptions: 1 }]);
  for (const existed of [true, false]) assert.equal(await sender.deleteRetained("status"), existed);
  await receiver.close();
  assert.deepEqual(await sender.getCounts(), { nodes: 1, subscriptions: 0, patterns: 0, retained: 0 });
}

/** @type {Scenario} */
export async function expiredNodes(fixture) {
  const sweeper = await join(fixture, "sweeper", { sweepInterval: SHORT_MS });
  const swept = once(sweeper, "swept");
  await join(fixture, "silent", { leaseDuration: SHORT_MS, heartbeatInterval: DAY_MS, sweepInterval: DAY_MS });
  assert.deepEqual(await swept, [["silent"]]);
  assert.deepEqual((await sweeper.getNodes()).map(({ id }) => id), ["sweeper"]);
}
