// Starts real clusters for the console's tests and screenshots.
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtemp, readFile, rm, writeFile } from "node:fs/promises";
import { connect, createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { Cluster, Redis } from "ioredis";

const BINARY = process.env.CAPSTAN_BIN;
export const LIMIT_MS = 90_000;

/** Polls until `poll` returns a truthy value without throwing, and returns that value. */
export async function eventually(what, poll) {
  let last;
  for (const deadline = Date.now() + LIMIT_MS; Date.now() < deadline; await sleep(100)) {
    try {
      if ((last = await poll())) return last;
    } catch (error) {
      last = error;
    }
  }
  throw new Error(`timed out waiting until ${what}: ${last}`);
}

async function isFree(port) {
  const server = createServer().listen(port, "0.0.0.0");
  const isListening = await once(server, "listening").then(() => true, () => false);
  if (isListening) await once(server.close(), "close");
  return isListening;
}

/** Returns a random port from which 100 are free, with their peer ports. All are below the ephemeral range. */
async function freeBase() {
  return eventually("ports are free", async () => {
    const base = 11_000 + 100 * Math.floor(Math.random() * 100);
    for (let port = base; port < base + 100; port++) {
      if (!(await isFree(port)) || !(await isFree(port + 10_000))) return undefined;
    }
    return base;
  });
}

/** The processes of one cluster, in a temporary directory. */
class Servers {
  #children = [];
  #cleanups = [];
  flags = [];

  static async create() {
    return Object.assign(new Servers(), { dir: await mkdtemp(join(tmpdir(), "console-")), base: await freeBase() });
  }

  start(args, variables = {}) {
    const options = { cwd: this.dir, env: { ...process.env, ...variables } };
    const child = spawn(BINARY, [...args.map(String), `--die-with=${process.pid}`], options);
    child.output = "";
    for (const stream of [child.stdout, child.stderr]) stream.on("data", (text) => (child.output += text));
    this.#children.push(child);
    return child;
  }

  /** Runs a subcommand with the cluster secret, and returns what it prints. */
  async capstan(...args) {
    return (await promisify(execFile)(BINARY, [...args.map(String), ...this.flags], { timeout: LIMIT_MS })).stdout;
  }

  async json(...args) {
    return JSON.parse(await this.capstan(...args, "--json"));
  }

  async token(name, role, ...flags) {
    return (await this.json("access", "create-token", name, "--role", role, ...flags)).token;
  }

  /** Waits until `capstan check` finds no error, and returns the nodes. */
  async settle() {
    await eventually("the cluster is healthy", () => this.capstan("status", "--check"));
    return this.json("nodes");
  }

  /** Returns a cluster client that is closed with the cluster. */
  async client() {
    const [host, port] = (await this.json("nodes"))[0].address.split(":");
    const client = new Cluster([{ host, port: Number(port) }]).on("error", () => {});
    this.onStop(() => client.disconnect());
    return client;
  }

  /** Calls `commands` twenty times a second until the cluster stops, and ignores the failures of its promises. */
  repeat(commands) {
    const timer = setInterval(() => Promise.allSettled(commands()), 50);
    this.onStop(() => clearInterval(timer));
  }

  onStop(cleanup) {
    this.#cleanups.unshift(cleanup);
  }

  async stop() {
    this.#cleanups.forEach((cleanup) => cleanup());
    const running = this.#children.filter((child) => child.exitCode === null && child.signalCode === null);
    await Promise.all(running.map((child) => child.kill("SIGINT") && once(child, "exit")));
    await rm(this.dir, { recursive: true, force: true, maxRetries: 5 });
  }
}

/** Starts `capstan dev` with six nodes. `url` is the console's URL as it is printed. */
export async function devCluster(...flags) {
  const cluster = await Servers.create();
  const dev = cluster.start(["dev", "--port", cluster.base, "--console-port", cluster.base + 60, ...flags]);
  await eventually("capstan dev is ready", () => dev.output.includes("look:"));
  cluster.url = dev.output.match(/console: (\S+)/)[1];
  cluster.origin = new URL(cluster.url).origin;
  const secret = join(cluster.dir, "capstan-dev/secret");
  cluster.flags = ["--meta", [50, 51, 52].map((at) => `127.0.0.1:${cluster.base + at}`).join(), "--secret-file", secret];
  cluster.pidOf = async (port) => {
    const pids = await readFile(join(cluster.dir, "capstan-dev/pids"), "utf8");
    return Number(pids.match(new RegExp(`^${port} (\\d+)`, "m"))[1]);
  };
  return cluster;
}

async function configure({ address }, name, value) {
  const [host, port] = address.split(":");
  const node = new Redis({ host, port: Number(port) });
  await node.config("SET", name, value).finally(() => node.disconnect());
}

/** Plants a large key and a slow script in the shard of `replica`, and gives `replica` another eviction policy. */
export async function plantCauses(cluster, replica) {
  const [client, nodes] = [await cluster.client(), await cluster.json("nodes")];
  const primary = nodes.find((node) => node.shard === replica.shard && node.role === "primary");
  let number = 0;
  const bigKey = await eventually("a key is in the shard", async () => {
    const key = `report:${number++}`;
    const slot = await client.cluster("KEYSLOT", key);
    return client.slots[slot][0] === primary.address && key;
  });
  await client.set(bigKey, "x".repeat(2 << 20));
  const script = "local sum = 0 for i = 1, 2e7 do sum = sum + i end";
  await client.eval(script, 1, bigKey);
  // The policy matters only with a limit.
  for (const node of nodes) await configure(node, "maxmemory", "1gb");
  await configure(replica, "maxmemory-policy", "allkeys-lru");
  return { bigKey, script };
}

/** Relays connections to `port` of `host`, and delays what comes back by `link.delayMs`. */
async function relay(cluster, host, from, port) {
  const link = { delayMs: 0 };
  const server = createServer((client) => {
    const node = connect(port, host);
    client.pipe(node);
    node.on("data", (bytes) => (link.delayMs ? setTimeout(() => client.write(bytes), link.delayMs) : client.write(bytes)));
    for (const [one, other] of [[client, node], [node, client]]) {
      one.setNoDelay().unref().on("error", () => {}).on("close", () => other.destroy());
    }
  });
  await once(server.listen(from, host).unref(), "listening");
  cluster.onStop(() => server.close());
  return link;
}

/**
 * Starts four shards on four loopback hosts under a light load, and plants a slow disk, a lagging replica, a hot slot
 * and a dead host, and what `plantCauses` plants. `planted` says where. The slow disk needs a debug build.
 */
export async function troubledCluster() {
  const cluster = await Servers.create();
  const { base, dir } = cluster;
  await writeFile(join(dir, "secret"), `a secret for the ports from ${base}`, { mode: 0o600 });
  const metas = [0, 1, 2].map((at) => `127.0.0.1:${base + 50 + at}`);
  cluster.flags = ["--meta", metas.join(), "--secret-file", join(dir, "secret")];
  cluster.origin = `http://127.0.0.1:${base + 60}`;
  for (const at of [0, 1, 2]) {
    const peers = metas.map((address, index) => `${index + 1}@${address}`).join();
    const ports = ["--port", base + 50 + at, "--console-port", base + 60 + at];
    cluster.start(["meta", "--id", at + 1, "--dir", `meta-${at}`, ...ports, "--peers", peers, "--secret-file", "secret"]);
  }
  const started = new Map();
  for (let at = 0; at < 8; at++) {
    const [host, port, fault] = [`127.0.0.${11 + (at % 4)}`, base + at, join(dir, `fault-${at}`)];
    const link = await relay(cluster, host, port + 20, port + 10_000);
    const place = ["--bind", host, "--port", port, "--cluster-announce-bus-port", port + 20, "--dir", `node-${at}`];
    const child = cluster.start(["node", ...place, ...cluster.flags], { CAPSTAN_DISK_AILS: fault });
    started.set(`${host}:${port}`, { child, link, fault });
  }
  await eventually("the nodes have registered", async () => (await cluster.json("nodes")).length === started.size);
  await cluster.capstan("create", ...started.keys(), "--replicas", 1, "--yes");
  const nodes = await cluster.settle();

  const deadHost = "127.0.0.14";
  const isDead = (node) => node.address.startsWith(`${deadHost}:`);
  const spared = nodes.filter((node) => !nodes.some((other) => other.shard === node.shard && isDead(other)));
  const [delayed, lagging, , slow] = spared.map((node) => node.address);
  await plantCauses(cluster, spared.find((node) => node.role === "replica"));
  const client = await cluster.client();
  cluster.planted = { slow, lagging, deadHost, hotSlot: await client.cluster("KEYSLOT", "trending") };
  const key = () => `item:${Math.floor(Math.random() * 20_000)}`;
  cluster.repeat(() => Array.from({ length: 30 }, (_, at) => (at < 15 ? client.get("trending") : client.set(key(), at))));
  await writeFile(started.get(slow).fault, "slow");
  started.get(delayed).link.delayMs = 3000;
  for (const { child } of nodes.filter(isDead).map((node) => started.get(node.address))) {
    // The supervisor goes first, so that it reports no exit, as on a host without power.
    child.kill("SIGKILL");
    process.kill(Number(child.output.match(/^worker (\d+)/m)[1]), "SIGKILL");
  }
  return cluster;
}
