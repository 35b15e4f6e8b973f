// ioredis over TLS. The script `run` describes the rounds.

import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { createInterface } from 'node:readline';
import Redis from 'ioredis';

const KEYS = 200;
const [seed, certs, username, password] = process.argv.slice(2);
const [host, port] = seed.split(':');
const [ca, cert, key] = ['ca.crt', 'client.crt', 'client.key'].map((name) => readFileSync(`${certs}/${name}`));
const cluster = new Redis.Cluster([{ host, port: Number(port) }], {
  redisOptions: { username, password, tls: { ca, cert, key } },
});

for await (const line of createInterface({ input: process.stdin })) {
  const round = Number(line);
  for (let at = 0; at < KEYS; at += 1) {
    const name = `tls:ioredis:${at}`;
    if (round > 1) assert.equal(await cluster.get(name), String(round - 1));
    await cluster.set(name, String(round));
  }
  process.stdout.write(`round ${round}\n`);
}
cluster.disconnect();
