// Writes with node-redis' Sentinel client at its default settings.

import { createSentinel } from '@redis/client';
import { addresses, run } from './writes.mjs';

const client = createSentinel({ sentinelRootNodes: addresses, name: 'mymaster' });
client.on('error', (error) => console.error(`event: ${error.message}`));
await client.connect();
await run('@redis/client', (key, value) => client.set(key, value));
