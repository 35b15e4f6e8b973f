// Takes screenshots of real consoles.
//   screenshots.mjs manual FILE     the picture of the README: a dev cluster under load, after a failover
//   screenshots.mjs healthy DIR     every page of that cluster, on a desktop and on a phone
//   screenshots.mjs troubled DIR    the same for a cluster with planted faults (needs a debug build)
//   screenshots.mjs URL DIR         the same for a console that runs
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { DESKTOP, PHONE, launch, open, pathsOf } from "./browser.mjs";
import { devCluster, troubledCluster } from "./servers.mjs";

/** How long a cluster runs before its pictures are taken, so that its charts have lines. */
const WARM_UP_MS = 30_000;

async function busyCluster() {
  const cluster = await devCluster();
  const client = await cluster.client();
  await client.call("FT.CREATE", "products", "PREFIX", 1, "product:", "SCHEMA", "title", "TEXT", "price", "NUMERIC");
  // Some prices are no numbers, so that the index's page has errors.
  const product = (_, at) => client.hset(`product:${at}`, "title", `Product ${at}`, "price", at % 50 ? at : "on request");
  await Promise.all(Array.from({ length: 500 }, product));
  const key = () => `user:${Math.floor(Math.random() ** 2 * 200_000)}`;
  cluster.repeat(() => Array.from({ length: 150 }, (_, at) => (at % 3 ? client.get(key()) : client.set(key(), "x".repeat(200)))));
  await sleep(WARM_UP_MS);
  process.kill(await cluster.pidOf(cluster.base), "SIGKILL");
  await sleep(8000);
  return cluster;
}

async function clusterOf(subject) {
  if (subject === "manual" || subject === "healthy") return busyCluster();
  if (subject !== "troubled") return { url: subject, stop() {} };
  const cluster = await troubledCluster();
  cluster.url = `${cluster.origin}/#token=${await cluster.token("oncall", "operator")}`;
  await sleep(WARM_UP_MS);
  return cluster;
}

/** Runs a scan and a measurement of hot keys, so that their pages have results. */
async function measure(browser, url) {
  const page = await open(browser, url);
  for (const [path, button] of [["/big-keys", "Scan all keys"], ["/hot-keys", "Measure now"]]) {
    await page.goto(new URL(url).origin + path);
    await page.getByRole("button", { name: button }).click();
    await page.getByText(/^The last \w+ ended/).waitFor();
  }
  await page.close();
}

async function everyPage(browser, url, dir) {
  const looks = { desktop: { viewport: DESKTOP }, phone: { viewport: PHONE, colorScheme: "dark" } };
  for (const [look, options] of Object.entries(looks)) {
    const [page, { origin }] = [await open(browser, url, options), new URL(url)];
    for (const [name, path] of Object.entries(await pathsOf(page, origin))) {
      await page.goto(origin + path);
      await page.screenshot({ path: join(dir, `${name}-${look}.png`), fullPage: true });
    }
    await page.close();
  }
}

const [subject, output] = process.argv.slice(2);
const [cluster, browser] = [await clusterOf(subject), await launch()];
try {
  if (subject === "manual") {
    const page = await open(browser, cluster.url, { viewport: { width: 1200, height: 1286 } });
    await page.getByText("all is well").waitFor();
    await page.screenshot({ path: output });
  } else {
    // A scan costs CPU, so a cluster that this script has not started is only looked at.
    if (cluster.url !== subject) await measure(browser, cluster.url);
    await everyPage(browser, cluster.url, output);
  }
} finally {
  await browser.close();
  await cluster.stop();
}
