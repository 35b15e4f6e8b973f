// Redlock: contenders exclude each other, and a lock that is held survives whatever happens to its slot.
import assert from "node:assert/strict";
import { ExecutionError, Redlock, ResourceLockedError } from "@sesamecare-oss/redlock";
import { connect, range, serve } from "./rounds.mjs";

const CONTENDERS = 3;
const TURNS = 4;
// Longer than the test, so that no lock expires on a slow machine.
const TTL_MS = 3_600_000;
const [CONTENDED, COUNTER, HELD] = ["redlock:contended", "redlock:counter", "redlock:held"].map((key) => `{redlock}${key}`);

const contenders = range(CONTENDERS).map(() => {
  const client = connect();
  return { client, redlock: new Redlock([client], { retryCount: -1, retryDelay: 20, retryJitter: 10 }) };
});
const [owner, rival] = contenders;
let held = await owner.redlock.acquire([HELD], TTL_MS);
let holders = 0;

/**
 * Increments the counter in two steps, which loses updates unless the lock works.
 * @param {(typeof contenders)[number]} contender
 * @returns {Promise<void>}
 */
async function contend({ client, redlock }) {
  for (let turn = 0; turn < TURNS; turn++) {
    const lock = await redlock.acquire([CONTENDED], TTL_MS);
    assert.equal(++holders, 1, "two clients hold the lock");
    await client.set(COUNTER, Number(await client.get(COUNTER)) + 1);
    holders--;
    await lock.release();
  }
}

await serve(async (number) => {
  await Promise.all(contenders.map(contend));
  assert.equal(Number(await owner.client.get(COUNTER)), number * CONTENDERS * TURNS);

  const refusal = await rival.redlock.acquire([HELD], TTL_MS, { retryCount: 0 }).catch((error) => error);
  assert.ok(refusal instanceof ExecutionError, "a held lock was granted again");
  const [reason] = (await refusal.attempts[0]).votesAgainst.values();
  assert.ok(reason instanceof ResourceLockedError, reason);
  held = await owner.redlock.extend(held, TTL_MS, { retryCount: 0 });
});
