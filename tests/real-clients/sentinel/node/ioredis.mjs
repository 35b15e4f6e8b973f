// Writes with ioredis' Sentinel connector at its default settings.

import Redis from 'ioredis';
import { addresses, run } from './writes.mjs';

const client = new Redis({ sentinels: addresses, name: 'mymaster' });
client.on('error', (error) => console.error(`event: ${error.message}`));
await run('ioredis', (key, value) => client.set(key, value));
