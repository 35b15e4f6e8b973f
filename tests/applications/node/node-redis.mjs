// The connection for libraries that need node-redis 4. That version has an alias, because BullMQ allows only later ones as `redis`.
import { createClient, createCluster } from "redis-4";
import { logged } from "./rounds.mjs";

const ATTEMPTS_MAX = 3;
const [mode, port] = process.argv.slice(2);

/**
 * Connects a node-redis client to the server under test.
 * @returns {Promise<ReturnType<typeof createClient> | ReturnType<typeof createCluster>>}
 */
export async function connect() {
  const url = `redis://127.0.0.1:${port}`;
  // The default of five seconds is too short for a busy machine.
  const socket = { connectTimeout: 60_000 };
  const client = logged(mode === "cluster" ? createCluster({ rootNodes: [{ url }], defaults: { socket } }) : createClient({ url, socket }));
  await client.connect();
  return client;
}

/**
 * Repeats a write whose transaction went to a slot's former primary. node-redis 4 then reports EXECABORT and keeps its stale
 * slot map, with Redis too. It does follow the redirect of a single command.
 * @template T
 * @param {Awaited<ReturnType<typeof connect>>} client
 * @param {string} key a key of the transaction's slot
 * @param {() => Promise<T>} write
 * @returns {Promise<T>}
 */
export async function followingRedirects(client, key, write) {
  for (let attempt = 1; ; attempt++) {
    try {
      return await write();
    } catch (error) {
      if (mode !== "cluster" || !error.message.startsWith("EXECABORT") || attempt === ATTEMPTS_MAX) throw error;
      await client.exists(key);
    }
  }
}
