// Two socket.io servers with the sharded adapter: a broadcast on one reaches the browser of the other.
//
// Pub/sub delivers at most once, so messages may be lost while a channel changes its node. The subscriptions must come back by
// themselves, and from then on every message must arrive once and in order.
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { promisify } from "node:util";
import { createShardedAdapter } from "@socket.io/redis-adapter";
import { Server } from "socket.io";
import { io as browse } from "socket.io-client";
import { connect, range, serve, until } from "./rounds.mjs";

const MESSAGES = 20;
const ROOM = "lobby";

/** @returns {Promise<{ server: Server, subscriber: ReturnType<typeof connect>, received: Set<string> }>} */
async function startSite() {
  const subscriber = connect({ cluster: { shardedSubscribers: true } });
  const publisher = connect();
  await Promise.all([once(subscriber, "ready"), once(publisher, "ready")]);
  const http = createServer().listen(0, "127.0.0.1");
  await once(http, "listening");
  const server = new Server(http, { adapter: createShardedAdapter(publisher, subscriber), pingTimeout: 600_000 });
  server.on("connection", (socket) => socket.join(ROOM));

  /** @type {Set<string>} in order of arrival */
  const received = new Set();
  const browser = browse(`http://127.0.0.1:${http.address().port}`, { transports: ["websocket"] });
  browser.on("news", (text) => {
    assert.ok(!received.has(text), `${text} arrived twice`);
    received.add(text);
  });
  await new Promise((resolve) => browser.once("connect", resolve));
  return { server, subscriber, received };
}

const sites = await Promise.all([startSite(), startSite()]);
// The namespace and the room have a shard channel each.
const routes = [sites, sites.toReversed()].flatMap(([from, to]) =>
  [from.server, from.server.to(ROOM)].map((audience) => ({ audience, received: to.received })),
);
let bursts = 0;

/**
 * @param {(typeof routes)[number]} route
 * @returns {Promise<void>} resolves once a new message has arrived by this route
 */
async function probe({ audience, received }) {
  const [burst, sent] = [++bursts, []];
  await until("a broadcast reaches the other server", () => {
    if (sent.some((text) => received.has(text))) return true;
    sent.push(`${burst}:${sent.length}`);
    audience.emit("news", sent.at(-1));
    return false;
  });
}

/**
 * @param {(typeof routes)[number]} route
 * @returns {Promise<void>}
 */
async function deliverAll({ audience, received }) {
  const burst = ++bursts;
  const sent = range(MESSAGES).map((index) => `${burst}:${index}`);
  for (const text of sent) audience.emit("news", text);
  await until("every message has arrived", () => sent.every((text) => received.has(text)));
  assert.deepEqual([...received].filter((text) => sent.includes(text)), sent);
}

await serve(async (_number, isCalm) => {
  await Promise.all(routes.map(probe));
  if (!isCalm) return;
  // Delivery has recovered unaided. A subscription may still be on a former primary, and ioredis would move it, with a gap,
  // whenever it next reads the topology. Have that happen before the count rather than during it.
  for (const { subscriber } of sites.filter((site) => site.subscriber.isCluster)) {
    await promisify(subscriber.refreshSlotsCache).call(subscriber);
  }
  await Promise.all(routes.map(probe));
  await Promise.all(routes.map(deliverAll));
});
