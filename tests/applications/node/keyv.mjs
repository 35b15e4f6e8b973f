// Keyv on node-redis: single keys, many keys at once, iteration and clearing a namespace. No key has a hash tag.
// setMany, hasMany and deleteMany are transactions, which database 0 refuses across slots. So only a pinned database gets those calls.
import assert from "node:assert/strict";
import { createKeyv } from "@keyv/redis";
import { address, logged, range, serve } from "./rounds.mjs";

// Enough that every range of slots that moves has some of them.
const LASTING = range(200).map((index) => `key:${index}`);
// How many keys a round replaces, and how many it creates and deletes.
const BATCH = 40;
const IS_PINNED = !address.endsWith("/0");

/**
 * @param {string} namespace
 * @returns {import("keyv").Keyv}
 */
function open(namespace) {
  const socket = { reconnectStrategy: false, connectTimeout: 120_000 };
  return logged(createKeyv({ url: address, socket }, { namespace, throwOnErrors: true }));
}

const lasting = open("keyv-lasting");
const brief = open("keyv-brief");
/** @type {Map<string, string>} what `lasting` must have */
const values = new Map();

/**
 * @param {string[]} keys
 * @param {number} number of the round
 */
async function replace(keys, number) {
  const entries = keys.map((key) => ({ key, value: `${key} of round ${number}` }));
  await (IS_PINNED ? lasting.setMany(entries) : Promise.all(entries.map(({ key, value }) => lasting.set(key, value))));
  for (const { key, value } of entries) values.set(key, value);
}

/** @param {number} number of the round */
async function checkLastingKeys(number) {
  const batches = LASTING.length / BATCH;
  await replace(LASTING.filter((_, index) => index % batches === number % batches), number);
  assert.deepEqual(await lasting.getMany([...LASTING, "absent"]), [...values.values(), undefined]);
}

/** @param {number} number of the round */
async function checkDeletions(number) {
  const keys = range(BATCH).map((index) => `${number}:${index}`);
  await Promise.all(keys.map((key) => brief.set(key, { key }, 600_000)));
  assert.deepEqual(await brief.get(keys[0]), { key: keys[0] });
  const deleted = keys.slice(0, 10);
  await (IS_PINNED ? brief.deleteMany(deleted) : Promise.all(deleted.map((key) => brief.delete(key))));
  const present = await (IS_PINNED ? brief.hasMany(keys) : Promise.all(keys.map((key) => brief.has(key))));
  assert.deepEqual(present, keys.map((key) => !deleted.includes(key)));
  const found = new Map();
  for await (const [key, value] of brief.iterator()) found.set(key, value);
  assert.deepEqual(found, new Map(keys.slice(10).map((key) => [key, { key }])));
  await brief.clear();
  assert.deepEqual(await brief.getMany(keys), keys.map(() => undefined));
}

await replace(LASTING, 0);
await serve(async (number) => {
  await checkLastingKeys(number);
  await checkDeletions(number);
});
