// node-redis' JSON and filter commands through its cluster client. ../rolling/module_loads.py describes the program.

import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { setTimeout as sleep } from 'node:timers/promises';
import bloomModules from '@redis/bloom';
import { createCluster } from '@redis/client';
import jsonModule from '@redis/json';

const KEYS = 16;
const PAUSE_MS = 200;

const [address, record] = process.argv.slice(2);
// Both packages are CommonJS, with their commands in `default`.
const modules = { json: jsonModule.default, ...bloomModules.default };
// Without a listener for errors, any that the client raises ends the program.
const cluster = await createCluster({ rootNodes: [{ url: `redis://${address}` }], modules }).connect();

/**
 * @param {number} number
 * @returns {Promise<void>}
 */
async function runRound(number) {
  const numbers = Array.from({ length: number + 1 }, (_, earlier) => earlier);
  const [items, allPresent] = [numbers.map(String), numbers.map(() => true)];
  for (let index = 0; index < KEYS; index++) {
    const [document, bloom, cuckoo] = ['document', 'bloom', 'cuckoo'].map((kind) => `node-redis:${kind}:${index}`);
    if (number === 0) {
      await cluster.json.set(document, '$', { rounds: [] });
    }
    await cluster.json.arrAppend(document, '$.rounds', number);
    await cluster.bf.add(bloom, String(number));
    await cluster.cf.add(cuckoo, String(number));
    assert.deepEqual(await cluster.json.get(document), { rounds: numbers });
    assert.deepEqual(await cluster.bf.mExists(bloom, items), allPresent);
    // The library has no CF.MEXISTS, so each round asks for one of the earlier numbers.
    assert.equal(await cluster.cf.exists(cuckoo, items[number >> 1]), true);
  }
}

await runRound(0);
console.log(`ready ${createRequire(import.meta.url)('@redis/client/package.json').version}`);
process.stdin.resume();
let rounds = 1;
for (let isLast = false; !isLast; rounds++) {
  await sleep(PAUSE_MS);
  isLast = process.stdin.readableEnded;
  await runRound(rounds);
}
writeFileSync(record, String(rounds));
cluster.destroy();
