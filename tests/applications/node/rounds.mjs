// What the JavaScript programs share: the connection and the protocol of ../programs.py.
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { Cluster, Redis } from "ioredis";

export const [mode, address] = process.argv.slice(2);

/**
 * Logs the errors of a client. Libraries report lost connections this way, and then reconnect. Behind a gateway, an error ends the process.
 * @template {import("node:events").EventEmitter} T
 * @param {T} emitter
 * @returns {T}
 */
export function logged(emitter) {
  return emitter.on("error", (error) => {
    console.error(`${emitter.constructor.name}: ${error.message}`);
    if (mode === "gateway") process.exit(1);
  });
}

/**
 * An ioredis client of the server under test.
 * @param {{ standalone?: object, cluster?: object }} options
 * @returns {Redis | Cluster}
 */
export function connect({ standalone = {}, cluster = {} } = {}) {
  if (mode === "gateway") return logged(new Redis(address, { ...standalone, retryStrategy: null, autoResendUnfulfilledCommands: false }));
  const node = { host: "127.0.0.1", port: Number(address) };
  if (mode !== "cluster") return logged(new Redis({ ...node, ...standalone }));
  // The default of one second is too short for a busy machine.
  return logged(new Cluster([node], { slotsRefreshTimeout: 60_000, ...cluster }));
}

/**
 * Waits for a condition. The runner enforces the deadline, and shows the log if it passes.
 * @param {string} what
 * @param {() => boolean | Promise<boolean>} condition
 * @returns {Promise<void>}
 */
export async function until(what, condition) {
  for (let tries = 1; !(await condition()); tries++) {
    if (tries % 250 === 0) console.error(`still waiting until ${what}`);
    await sleep(20);
  }
}

/**
 * @param {number} count
 * @returns {number[]} 0 to count - 1
 */
export function range(count) {
  return [...Array(count).keys()];
}

/**
 * Runs one round for each line of input. A round that throws ends the process.
 * @param {(number: number, isCalm: boolean) => Promise<void>} round
 * @returns {Promise<never>}
 */
export async function serve(round) {
  let number = 0;
  for await (const line of createInterface({ input: process.stdin })) {
    await round(++number, line === "calm");
    console.log("done");
  }
  process.exit(0);
}
