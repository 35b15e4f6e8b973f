// Opens the console in Chromium, and checks pages with axe-core.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import axe from "axe-core";
import { chromium } from "playwright-core";
import { LIMIT_MS } from "./servers.mjs";

export const DESKTOP = { width: 1280, height: 900 };
export const PHONE = { width: 390, height: 844 };

/** Starts the Chromium that CHROMIUM names, or else the one on the PATH. */
export function launch() {
  const executablePath = process.env.CHROMIUM ?? execFileSync("sh", ["-c", "command -v chromium"]).toString().trim();
  return chromium.launch({ executablePath, args: ["--disable-gpu", "--disable-quic"] });
}

/**
 * Opens `url` in a session of its own, and waits until the user is logged in if the URL has a token. `page.complaints`
 * collects script errors, violations of the content security policy, and requests to other origins.
 */
export async function open(browser, url, options = {}) {
  const context = await browser.newContext({ viewport: DESKTOP, ignoreHTTPSErrors: true, ...options });
  const page = await context.newPage();
  page.setDefaultTimeout(LIMIT_MS);
  page.complaints = [];
  page.on("pageerror", (error) => page.complaints.push(error.message));
  page.on("console", (message) => message.text().includes("Content Security") && page.complaints.push(message.text()));
  page.on("request", (request) => request.url().startsWith(new URL(url).origin) || page.complaints.push(request.url()));
  await page.goto(url, { waitUntil: "commit" });
  await page.locator(url.includes("#token=") ? "#content" : "main").waitFor();
  return page;
}

/** Returns the path of one page of each kind. It prefers a failover as the event. */
export async function pathsOf(page, origin) {
  const firstLink = async (path, prefix) => {
    const html = await (await page.request.get(origin + path)).text();
    return html.match(new RegExp(`href="(${prefix}\\w+)"`))?.[1];
  };
  return {
    overview: "/",
    load: "/?by=load",
    shards: "/shards",
    shard: (await firstLink("/shards", "/shards/")) ?? "/shards",
    nodes: "/nodes?sort=state",
    node: await firstLink("/nodes?sort=state", "/nodes/"),
    history: "/history",
    event: (await firstLink("/history?q=promoted", "/history/")) ?? (await firstLink("/history", "/history/")),
    search: "/search?q=user:1000",
    index: (await (await page.request.get(origin)).text()).match(/href="(\/index\?[^"]*)"/)?.[1] ?? "/index",
    "big-keys": "/big-keys",
    "hot-keys": "/hot-keys",
    "slow-log": "/slow-log",
    settings: "/settings",
    "all-settings": "/settings?all=true",
    manual: "/manual/commands-refused",
    plan: "/actions?verb=failover&shard=2",
    missing: "/nothing",
  };
}

/** Asserts that axe-core finds no serious violation, and that the page does not scroll sideways. */
export async function assertAccessible(page) {
  const { violations } = await page.evaluate(`${axe.source}; axe.run({ resultTypes: ["violations"] })`);
  const serious = violations.filter(({ impact }) => impact === "serious" || impact === "critical");
  assert.deepEqual(serious.map(({ id, nodes }) => `${id}: ${nodes[0].html} ${nodes[0].failureSummary}`), [], page.url());
  const overflow = await page.evaluate("document.documentElement.scrollWidth - document.documentElement.clientWidth");
  assert.equal(overflow, 0, page.url());
}
