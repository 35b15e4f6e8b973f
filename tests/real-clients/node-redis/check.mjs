// node-redis' cluster client at its default settings: every key, a pipeline, a transaction, and a BLPOP that waits while
// other slots leave its shard, which the client then finds by a redirect.

import assert from 'node:assert/strict';
import { createRequire } from 'node:module';
import { setTimeout as sleep } from 'node:timers/promises';
import { createClient, createCluster, RESP_TYPES } from '@redis/client';

const version = createRequire(import.meta.url)('@redis/client/package.json').version;
const KEYS = 10_000;
// After SMIGRATED the client fails what still waits on the source five seconds later.
const WAIT_MS = 5_500;

/** @typedef {ReturnType<typeof createCluster>} Cluster */

/**
 * CR LF, NUL and bytes that are no UTF-8: a value is bytes.
 * @param {number} number
 * @returns {Buffer}
 */
function value(number) {
  return Buffer.concat([Buffer.from(`${number}\r\n\0`), Buffer.from([0xff]), Buffer.alloc(number % 100, 'x')]);
}

/**
 * Has a node import a slot, and waits until it serves the key.
 * @param {{host: string, port: number}} node
 * @param {string} slot
 * @param {string} key
 * @returns {Promise<void>}
 */
async function move({ host, port }, slot, key) {
  const direct = await createClient({ socket: { host, port }, RESP: 2 }).connect();
  const deadline = Date.now() + 30_000;
  for (const words of [['CLUSTER', 'MIGRATION', 'IMPORT', slot, slot], ['GET', key]]) {
    // A cluster that has just started refuses the import until it has raised its feature level.
    while (await direct.sendCommand(words).then(() => false, (error) => Date.now() < deadline || Promise.reject(error))) {
      await sleep(50);
    }
  }
  direct.destroy();
}

/**
 * @param {Cluster} cluster
 * @returns {Promise<void>}
 */
async function waitThroughMove(cluster) {
  // Slots 3300 and 3168, both of the first shard.
  const [queue, key, slot] = ['{b}queue', '{f}moved', 3168];
  const source = cluster.slots[slot].master;
  assert.equal(cluster.slots[3300].master, source);
  await cluster.set(key, 'here');
  const popped = cluster.blPop(queue, 60).catch((error) => error.message);
  await move(cluster.masters.find((node) => node !== source), String(slot), key);
  await sleep(WAIT_MS);
  const direct = await createClient({ socket: { host: source.host, port: source.port } }).connect();
  await direct.rPush(queue, 'job');
  direct.destroy();
  assert.deepEqual(await popped, { key: queue, element: 'job' });
  assert.equal(await cluster.get(key), 'here');
  assert.notEqual(cluster.slots[slot].master.address, source.address);
  await move(source, String(slot), key);
}

/** @returns {Promise<void>} */
async function main() {
  const [host, port] = process.argv[2].split(':');
  // Without a listener for errors, any that the client raises ends the program.
  const cluster = await createCluster({ rootNodes: [{ socket: { host, port: Number(port) } }] }).connect();
  const bytes = cluster.withTypeMapping({ [RESP_TYPES.BLOB_STRING]: Buffer });
  for (let first = 0; first < KEYS; first += 100) {
    const numbers = Array.from({ length: 100 }, (_, offset) => first + offset);
    await Promise.all(numbers.map((number) => cluster.set(`node-redis:${number}`, value(number))));
    assert.deepEqual(await Promise.all(numbers.map((number) => bytes.get(`node-redis:${number}`))), numbers.map(value));
  }
  assert.deepEqual(await cluster.multi().set('{node}:a', '1').incr('{node}:a').execAsPipeline(), ['OK', 2]);
  assert.deepEqual(await cluster.multi().set('{node}:a', '41').incr('{node}:a').get('{node}:a').exec(), ['OK', 42, '42']);
  await waitThroughMove(cluster);
  cluster.destroy();
  console.log(`node-redis ${version}: ${KEYS} keys, pipeline, transaction, BLPOP through a move, redirect: ok`);
}

main().catch((error) => {
  console.error(`node-redis ${version}: ${error.message}`);
  process.exit(1);
});
