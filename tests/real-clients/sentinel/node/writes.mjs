// The loop of the JavaScript writers. ../writers.py describes their arguments and their record.

import { openSync, writeSync } from 'node:fs';
import { createRequire } from 'node:module';
import { setTimeout as sleep } from 'node:timers/promises';

const [list, name, pauseMs, path] = process.argv.slice(2);

export const addresses = list.split(',').map((address) => address.split(':')).map(([host, port]) => ({ host, port: Number(port) }));

// Calls `write` with a new key and its value, again and again until standard input closes. `library` is the name of a package.
export async function run(library, write) {
  const record = openSync(path, 'w');
  process.stdin.on('end', () => process.exit(0)).resume();
  console.log(`ready ${createRequire(import.meta.url)(`${library}/package.json`).version}`);
  for (let number = 1; ; number += 1) {
    await sleep(Number(pauseMs));
    const key = `${name}:${number}`;
    const started = Date.now() * 1000;
    const outcome = await write(key, String(number))
      .then(() => ['ok', ''], (error) => ['error', `${error.name}: ${error.message}`.replace(/\s+/g, ' ')]);
    writeSync(record, `${['set', key, number, started, started, Date.now() * 1000, ...outcome].join('\t')}\n`);
  }
}
