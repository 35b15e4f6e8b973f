// Rounds of writes and of reads from replicas with node-redis; see ../clients.rs. The arguments are host names.

import { setTimeout as sleep } from "node:timers/promises";
import { createCluster } from "redis";

const KEYS = 30;

const cluster = createCluster({
  rootNodes: process.argv.slice(2).map((host) => ({ socket: { host, port: 7000 } })),
  useReplicas: true,
  defaults: {
    password: process.env.REDISCLI_AUTH,
    // A dead host sends no reset. Only a socket timeout ends its connection, and only a reconnect refreshes the topology.
    socket: { connectTimeout: 1000, socketTimeout: 2000, reconnectStrategy: 200 },
  },
});
cluster.on("error", (error) => console.error(`node-redis: ${error}`));

/** @returns {Promise<string>} */
async function round() {
  for (let number = 0; number < KEYS; number++) {
    await cluster.set(`node-redis:${number}`, "written");
    const value = await cluster.get(`key:${number}`);
    if (value !== `value:${number}`) return `wrong key:${number} is ${value}`;
  }
  return "ok";
}

await cluster.connect();
for (;;) {
  console.log(await round().catch((error) => `error ${error}`));
  await sleep(200);
}
