// BullMQ's API in breadth. Every round runs all scenarios of bullmq-api/, and with them every Lua script that BullMQ can send.
// The expected values are those of Redis. To check them there, run `echo calm | node bullmq-api.mjs gateway redis://127.0.0.1:PORT/1`.
import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import scripts from "bullmq/dist/cjs/scripts/index.js";
import { Redis } from "ioredis";
import { Fixture } from "./bullmq-api/fixture.mjs";
import * as flows from "./bullmq-api/flows.mjs";
import * as jobs from "./bullmq-api/jobs.mjs";
import * as queues from "./bullmq-api/queues.mjs";
import * as relay from "./bullmq-api/relay.mjs";
import * as workers from "./bullmq-api/workers.mjs";
import { serve } from "./rounds.mjs";

/** The scripts that BullMQ ships, but calls from nowhere. */
const UNREACHABLE = ["relayAckInbox", "releaseLock", "saveStacktrace"];

/** @type {Set<string>} the digests of the scripts that were sent in this round */
const sent = new Set();
const digest = (source) => createHash("sha1").update(source).digest("hex");

// BullMQ also opens clients of its own, so the prototype is the only place that sees all commands.
const { sendCommand } = Redis.prototype;
Redis.prototype.sendCommand = function (command, ...rest) {
  if (command.name === "eval") sent.add(digest(command.args[0]));
  if (command.name === "evalsha") sent.add(command.args[0]);
  return sendCommand.call(this, command, ...rest);
};

await serve(async (number) => {
  sent.clear();
  for (const [name, scenario] of [jobs, queues, workers, flows, relay].flatMap(Object.entries)) {
    console.error(`round ${number}: ${name}`);
    const fixture = new Fixture(`${name}-${number}`);
    await scenario(fixture);
    await fixture.close();
  }
  const unsent = Object.values(scripts).filter(({ content }) => !sent.has(digest(content)));
  assert.deepEqual(unsent.map(({ name }) => name).sort(), UNREACHABLE, "every script of BullMQ needs a scenario that runs it");
});
