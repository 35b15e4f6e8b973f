// rate-limiter-flexible, which counts in a Lua script: concurrent clients get exactly the quota, and a spent quota stays spent.
import assert from "node:assert/strict";
import { RateLimiterRedis, RateLimiterRes } from "rate-limiter-flexible";
import { connect, range, serve } from "./rounds.mjs";

const CLIENTS = 3;
const TRIES = 10;
const QUOTA = 17;
const WINDOW_S = 3600;

const limiters = range(CLIENTS).map(
  () => new RateLimiterRedis({ storeClient: connect(), keyPrefix: "{rate-limiter}", points: QUOTA, duration: WINDOW_S }),
);

/**
 * @param {RateLimiterRedis} limiter
 * @param {string} user
 * @returns {Promise<boolean>} whether the request may pass
 */
async function request(limiter, user) {
  try {
    await limiter.consume(user);
    return true;
  } catch (refusal) {
    if (!(refusal instanceof RateLimiterRes)) throw refusal;
    assert.ok(refusal.msBeforeNext > 0 && refusal.msBeforeNext <= WINDOW_S * 1000, `the window ends in ${refusal.msBeforeNext} ms`);
    return false;
  }
}

await serve(async (number) => {
  let passed = 0;
  await Promise.all(
    limiters.map(async (limiter) => {
      for (let tries = 0; tries < TRIES; tries++) if (await request(limiter, `user-${number}`)) passed++;
    }),
  );
  assert.equal(passed, QUOTA);
  assert.equal((await limiters[0].get(`user-${number}`)).consumedPoints, CLIENTS * TRIES);
  for (const earlier of [1, Math.max(1, number - 1)]) {
    assert.equal(await request(limiters[0], `user-${earlier}`), false, `user-${earlier} got a new quota`);
  }
});
