// Tests of the web console in a real browser, against real clusters.
import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";
import { DESKTOP, PHONE, assertAccessible, launch, open, pathsOf } from "./browser.mjs";
import { LIMIT_MS, devCluster, eventually, plantCauses, troubledCluster } from "./servers.mjs";

const HOSTILE = `<img src=x onerror="document.title='broken'">\x1b[2J`;
const HOSTILE_SHOWN = `<img src=x onerror="document.title='broken'">\\u{1b}[2J`;

let browser;
before(async () => (browser = await launch()));
after(() => browser.close());

/** Opens `url` for one test, which fails if the page has a complaint. */
async function visit(t, url, options) {
  const page = await open(browser, url, options);
  t.after(async () => {
    await page.context().close();
    assert.deepEqual(page.complaints, []);
  });
  return page;
}

function see(page, text) {
  return page.getByText(text).first().waitFor();
}

/** Marks the document, and returns a function that asserts that it has not been loaded again. */
async function forbidReload(page) {
  await page.evaluate("window.isFirstLoad = true");
  return async () => assert.equal(await page.evaluate("window.isFirstLoad"), true);
}

async function assertAllAccessible(t, url, looks) {
  for (const options of looks) {
    const [page, { origin }] = [await visit(t, url, options), new URL(url)];
    for (const path of Object.values(await pathsOf(page, origin))) {
      await page.goto(origin + path);
      await assertAccessible(page);
    }
  }
}

describe("the console of capstan dev", () => {
  let cluster;
  const primaryOf = async (shard) => (await cluster.settle()).find((it) => it.shard === shard && it.role === "primary");
  before(async () => (cluster = await devCluster()));
  after(() => cluster.stop());

  test("the printed URL logs in, and leaves no token in the address bar or the cookie", async (t) => {
    const page = await visit(t, cluster.url);
    await see(page, "Every slot is served, and all is well.");
    assert.equal(page.url(), `${cluster.origin}/`);
    const [cookie] = await page.context().cookies();
    assert.ok(cookie.httpOnly && !cookie.value.includes(cluster.url.split("capstan_")[1]));
  });

  test("the failover of a killed primary appears without a reload, and has its steps", async (t) => {
    const { address } = await primaryOf(1);
    const page = await visit(t, cluster.url);
    const assertNoReload = await forbidReload(page);
    process.kill(await cluster.pidOf(address.split(":")[1]), "SIGKILL");
    await see(page, /to primary of shard 1 in epoch 2/);
    await page.getByRole("row", { name: new RegExp(`^${address} in sync replica of shard 1`) }).waitFor();
    await assertNoReload();
    await page.getByRole("link", { name: /to primary of shard 1 in epoch 2/ }).click();
    for (const text of ["The primary dies", "A replica is promoted", /may be lost|was lost/, "Slot map after this event"]) {
      await see(page, text);
    }
    await page.getByRole("link", { name: "Earlier" }).click();
    await page.getByRole("row", { name: new RegExp(`^Shard 1 ${address} `) }).waitFor();
  });

  test("the first screen has the health, the backup, the nodes and the latest events", async (t) => {
    const page = await visit(t, cluster.url, { viewport: { width: 1280, height: 800 } });
    await see(page, "Every slot is served, and all is well.");
    const glance = page.locator(".glance");
    assert.equal(await glance.locator("tbody tr").count(), 6);
    for (const part of [page.getByText("none recorded"), glance.locator("tbody tr").last(), glance.locator(".events li").nth(2)]) {
      const { y, height } = await part.boundingBox();
      assert.ok(y + height <= 800, `${part} ends at ${y + height}`);
    }
  });

  test("a failover is marked in the charts, with a text for the pointer and the keyboard", async (t) => {
    await cluster.settle();
    await cluster.capstan("failover", 1);
    const [page, { id }] = [await visit(t, cluster.url), await primaryOf(1)];
    for (const path of ["/", "/shards/1", `/nodes/${id}`]) {
      await page.goto(cluster.origin + path);
      const plot = page.getByRole("slider", { name: "Memory, by time" });
      await eventually("the pointer shows the mark's text", async () => {
        await plot.locator(".marked text").last().hover({ force: true });
        return plot.locator(".event", { hasText: /failover/i }).last().isVisible();
      });
      await plot.focus();
      await page.keyboard.press("End");
      await eventually("an arrow key reaches the mark", async () => {
        await page.keyboard.press("ArrowLeft");
        return /failover/i.test(await plot.getAttribute("aria-valuetext"));
      });
    }
    await page.getByRole("list", { name: "Marks in the charts" }).getByRole("link").last().click();
    await see(page, /to primary of shard 1/);
  });

  test("an index has a page with its last error, which a viewer does not see", async (t) => {
    const [client, name] = [await cluster.client(), "../<b>a&b=#?"];
    await client.call("FT.CREATE", name, "PREFIX", 1, "item:", "SCHEMA", "price", "NUMERIC");
    await client.hset("item:\0private", "price", "on request");
    const page = await visit(t, cluster.url);
    const errors = page.getByRole("group", { name: "Search indexes" }).getByRole("link", { name: /^(at least )?[1-9]$/ });
    await errors.click();
    await page.getByRole("heading", { name: `Index ${name}` }).waitFor();
    await page.getByRole("row", { name: "price NUMERIC price" }).waitFor();
    await see(page, "item:\\x00private");
    const viewer = await visit(t, `${page.url()}#token=${await cluster.token("ivy", "viewer")}`);
    await viewer.getByRole("cell", { name: "Hidden" }).first().waitFor();
    assert.doesNotMatch(await viewer.content(), /private|on request/);
  });

  test("a migration is shown while it runs", async (t) => {
    const client = await cluster.client();
    // The hash tag b is in slot 3300, of shard 1.
    await Promise.all(Array.from({ length: 200 }, (_, at) => client.set(`{b}${at}`, "x".repeat(50_000))));
    await cluster.capstan("settings", "set", "migration-rate", "1mb");
    const page = await visit(t, cluster.url);
    const assertNoReload = await forbidReload(page);
    const moved = cluster.capstan("move-slots", 1, 3, "3000-3999", "--yes");
    await see(page, /1000 slots from shard 1 to shard 3: .* [1-9]\d?% done/);
    assert.equal(await page.locator(".strip rect.moving").count(), 1);
    await cluster.capstan("settings", "set", "migration-rate", "1gb");
    await moved;
    await page.getByRole("link", { name: "Shard 3: slots 3000-3999" }).waitFor();
    await page.getByRole("progressbar").waitFor({ state: "detached" });
    await assertNoReload();
  });

  test("an operator sees the plan of a failover, runs it, and is its author", async (t) => {
    const old = await primaryOf(2);
    const page = await visit(t, `${cluster.origin}/shards/2#token=${await cluster.token("ada", "operator")}`);
    await page.getByRole("link", { name: "Fail over…" }).click();
    await see(page, (await cluster.capstan("failover", 2, "--dry-run")).trim());
    await see(page, "capstan failover 2");
    assert.equal((await primaryOf(2)).id, old.id);
    await page.getByRole("button", { name: "Fail over shard 2" }).click();
    await see(page, /is primary in epoch 2/);
    await see(page, "Done.");
    assert.notEqual((await primaryOf(2)).id, old.id);
    const began = (await cluster.json("history")).findLast((event) => event.what.startsWith("began planned failover"));
    assert.equal(began.who, "token:ada");
  });

  test("a plan is not run once the cluster has changed, and a rebalance is", async (t) => {
    const page = await visit(t, cluster.url);
    await page.getByRole("link", { name: "Rebalance…" }).click();
    await see(page, "STEP");
    await cluster.capstan("failover", 3);
    await page.getByRole("button", { name: "Rebalance the slots" }).click();
    await see(page, "The cluster has changed since the plan was shown");
    await cluster.settle();
    await page.getByRole("link", { name: "Make a new plan" }).click();
    // This change does not concern the plan.
    await cluster.token("unrelated", "viewer");
    await page.getByRole("button", { name: "Rebalance the slots" }).click();
    await see(page, "Done.");
    assert.match(await cluster.capstan("rebalance", "--dry-run"), /nothing to do/);
  });

  test("a node is drained, and its drain is ended", async (t) => {
    const { id, address } = await primaryOf(3);
    const page = await visit(t, cluster.url);
    for (const [link, button, isDrained] of [["Drain…", "Drain", true], ["End the drain…", "End the drain of", false]]) {
      await page.goto(`${cluster.origin}/nodes/${id}`);
      await page.getByRole("link", { name: link }).click();
      await page.getByRole("button", { name: `${button} ${address}` }).click();
      await see(page, "Done.");
      const node = (await cluster.json("nodes")).find((it) => it.id === id);
      assert.deepEqual([node.drained, node.role], [isDrained, "replica"]);
    }
  });

  test("a viewer and a user without a token are refused", async (t) => {
    const viewer = await visit(t, `${cluster.origin}/shards/1#token=${await cluster.token("vic", "viewer")}`);
    const stranger = await visit(t, `${cluster.origin}/shards/1`);
    assert.equal(await viewer.getByRole("link", { name: "Fail over…" }).count(), 0);
    const { id } = await primaryOf(1);
    const form = { index: (await cluster.json("status")).version.split(".")[1] };
    for (const [page, status] of [[viewer, 403], [stranger, 401]]) {
      assert.equal((await page.goto(`${cluster.origin}/actions?verb=failover&shard=1`)).status(), status);
      const sent = await page.request.post(`${cluster.origin}/run?verb=failover&shard=1`, { form, headers: { origin: cluster.origin } });
      assert.equal(sent.status(), status);
    }
    for (const path of ["/updates", "/sections"]) {
      assert.equal((await stranger.request.get(`${cluster.origin}${path}?page=/`)).status(), 401);
    }
    await stranger.getByLabel("Admin token").fill(`capstan_${"0".repeat(64)}`);
    await stranger.keyboard.press("Enter");
    await see(stranger, "This token is not known");
    await assertAccessible(stranger);
    assert.equal((await primaryOf(1)).id, id);
  });

  test("an open page ends with its token, whether that is revoked or expires", async (t) => {
    const revoked = await visit(t, `${cluster.origin}/#token=${await cluster.token("rev", "viewer")}`);
    const expiring = await visit(t, `${cluster.origin}/#token=${await cluster.token("exp", "viewer", "--expires-in", "10s")}`);
    await cluster.capstan("access", "revoke-token", "rev");
    for (const page of [revoked, expiring]) await see(page, "Log in to Capstan");
  });

  test("eight windows of one browser all follow the cluster, and end with their token", async (t) => {
    const windows = [await visit(t, `${cluster.origin}/history#token=${await cluster.token("wall", "viewer")}`)];
    while (windows.length < 8) {
      const page = await windows[0].context().newPage();
      page.setDefaultTimeout(LIMIT_MS);
      await page.goto(`${cluster.origin}/history`);
      windows.push(page);
    }
    await cluster.token("seen-in-all-windows", "viewer");
    for (const page of windows) await see(page, "seen-in-all-windows");
    await cluster.capstan("access", "revoke-token", "wall");
    for (const page of windows) await see(page, "Log in to Capstan");
  });

  test("a page follows the cluster behind a proxy that has a login and holds streams back", async (t) => {
    const page = await visit(t, cluster.url, { extraHTTPHeaders: { authorization: "Basic YWRhOm1hZGUtdXA=" } });
    await page.route(({ pathname }) => pathname === "/updates", () => {});
    await page.goto(`${cluster.origin}/history`);
    await cluster.token("seen-behind-a-proxy", "viewer");
    await see(page, "seen-behind-a-proxy");
  });

  test("keys are found from the keyboard, stay text, and are hidden from a viewer", async (t) => {
    const [client, page] = [await cluster.client(), await visit(t, cluster.url)];
    const slot = await client.cluster("KEYSLOT", HOSTILE);
    await page.keyboard.press("/");
    await page.keyboard.insertText(HOSTILE.split("\x1b")[0]);
    await page.keyboard.press("Enter");
    await see(page, /^A key named <img src=x .* would be in slot \d+$/);
    await page.goto(`${cluster.origin}/search?q=${encodeURIComponent(HOSTILE)}`);
    await see(page, `A key named ${HOSTILE_SHOWN} would be in slot ${slot}`);
    await see(page, (await cluster.json("why", "--slot", slot)).now);

    await client.eval("local n = 0 for i = 1, 2e7 do n = n + i end", 1, HOSTILE);
    await page.getByRole("link", { name: "Show the shard" }).click();
    await see(page, HOSTILE.replace("\x1b", "\\x1b"));
    assert.equal(await page.locator("main img").count(), 0);
    const viewer = await visit(t, `${page.url()}#token=${await cluster.token("val", "viewer")}`);
    await viewer.getByRole("cell", { name: /^eval on / }).waitFor();
    assert.doesNotMatch(await viewer.content(), /onerror|local n/);
  });

  test("a chart of the whole cluster shows its figures under the pointer and from the keyboard", async (t) => {
    const page = await visit(t, cluster.url);
    const plot = page.getByRole("slider", { name: "Memory, by time" });
    const readout = plot.locator(".readout");
    await plot.scrollIntoViewIfNeeded();
    await plot.hover({ position: { x: (await plot.boundingBox()).width - 3, y: 20 } });
    await readout.getByText(/^[\d.]+ .?i?B$/).waitFor();
    await page.mouse.move(0, 0);
    await readout.waitFor({ state: "hidden" });

    await plot.focus();
    for (const key of ["Home", "End", "ArrowLeft", "ArrowLeft"]) await page.keyboard.press(key);
    assert.match(await plot.getAttribute("aria-valuetext"), /^10 s ago: all nodes [\d.]+ .?i?B($|\. )/);
    const points = () => readout.locator("p").getAttribute("data-points");
    const before = await points();
    await eventually("the chart is updated", async () => (await points()) !== before);
    await readout.getByText("10 s ago").waitFor();
    assert.equal(await page.locator("main [style]").count(), 0);
  });

  test("errors, the hit rate, evictions and CPU are charted for the cluster and for a node", async (t) => {
    const client = await cluster.client();
    // The hash tag c is in slot 7365.
    await client.set("{c}present", "text");
    const [, , [, , id]] = (await client.cluster("SLOTS")).find(([first, last]) => first <= 7365 && 7365 <= last);
    const page = await visit(t, cluster.url);
    const expected = { "Errors per second": /[1-9]/, "Hit rate": /^[1-9]\d(\.\d)?%$/, "Evicted keys per second": /^0$/, CPU: /[1-9].*%$/ };
    for (const path of ["/", `/nodes/${id}`]) {
      await page.goto(cluster.origin + path);
      for (const [name, figure] of Object.entries(expected)) {
        const chart = page.locator(".chart", { has: page.getByRole("heading", { name, exact: true }) });
        await eventually(`${name} on ${path} matches ${figure}`, async () => {
          await Promise.allSettled([client.get("{c}present"), client.get("{c}absent"), client.incr("{c}present")]);
          return (await chart.locator(".key b").allTextContents()).some((text) => figure.test(text));
        });
      }
    }
  });

  test("every page is accessible, light on a desktop and dark on a phone", async (t) => {
    await assertAllAccessible(t, cluster.url, [{ viewport: DESKTOP }, { viewport: PHONE, colorScheme: "dark" }]);
  });

  test("without a quorum the last state is shown with its age", async (t) => {
    await cluster.settle();
    const page = await visit(t, cluster.url);
    const others = await Promise.all([51, 52].map((at) => cluster.pidOf(cluster.base + at)));
    others.forEach((pid) => process.kill(pid, "SIGSTOP"));
    try {
      await see(page, /The meta group has no quorum\. This is the last known state, .* old/);
      await see(page, "Every slot is served, but no failover is possible.");
    } finally {
      others.forEach((pid) => process.kill(pid, "SIGCONT"));
    }
    await see(page, "Every slot is served, and all is well.");
  });

  test("a page says when its server is gone, and goes on when it is back", async (t) => {
    const [page, own] = [await visit(t, cluster.url), await cluster.pidOf(cluster.base + 50)];
    const warning = page.getByText("This page has lost its connection");
    process.kill(own, "SIGSTOP");
    await warning.waitFor().finally(() => process.kill(own, "SIGKILL"));
    await warning.waitFor({ state: "hidden" });
    await see(page, "Every slot is served, and all is well.");
  });
});

describe("a cluster with a large key, a hot key, a slow script and a wrong setting", () => {
  const HOT_KEY = "<script>trending</script>";
  const PAGES = ["/big-keys", "/hot-keys", "/slow-log", "/settings"];
  let cluster, replica, planted;
  const firstRow = (page, table) => page.getByRole("group", { name: table }).locator("tbody tr").first();
  const post = (page, path, form, origin = cluster.origin) => page.request.post(cluster.origin + path, { form, headers: { origin } });
  before(async () => {
    cluster = await devCluster("--shards", 2);
    replica = (await cluster.settle()).find((node) => node.role === "replica");
    const client = await cluster.client();
    await Promise.all(Array.from({ length: 200 }, (_, at) => client.set(`user:${at}`, at)));
    await client.set(`${HOSTILE}:\r`, "x".repeat(50_000));
    planted = await plantCauses(cluster, replica);
    cluster.repeat(() => Array.from({ length: 30 }, (_, at) => client.get(at < 20 ? HOT_KEY : `user:${at}`)));
  });
  after(() => cluster.stop());

  test("opening a page or following it starts no scan, and neither does a refused form", async (t) => {
    const [page, viewer] = [await visit(t, cluster.url), await visit(t, `${cluster.origin}/#token=${await cluster.token("val", "viewer")}`)];
    const form = { delimiter: ":", depth: 1, sort: "commands" };
    for (const path of ["/big-keys", "/hot-keys"]) {
      assert.equal((await page.request.get(`${cluster.origin}${path}/start`)).status(), 405);
      assert.equal((await post(page, `${path}/start`, form, "null")).status(), 403);
      for (const verb of ["start", "interrupt"]) assert.equal((await post(viewer, `${path}/${verb}`, form)).status(), 403);
    }
    assert.equal((await post(page, "/big-keys/start", { ...form, depth: 0 })).status(), 400);
    for (const path of ["/big-keys", "/sections?page=/big-keys", "/big-keys", "/hot-keys", "/sections?page=/hot-keys", "/hot-keys"]) {
      const text = await (await page.request.get(cluster.origin + path)).text();
      assert.match(text, /Scan all keys|Measure now/);
      assert.doesNotMatch(text, /The last \w+ ended/);
    }
  });

  test("each is found within two clicks of the overview", async (t) => {
    const page = await visit(t, cluster.url);
    const link = (name) => page.getByRole("link", { name, exact: true });
    const button = (name) => page.getByRole("button", { name });
    const wrongValue = new RegExp(`maxmemory-policy.*needs attention.*allkeys-lru on ${replica.address}`);
    for (const [clicks, table, text] of [
      [[link("Big keys"), button("Scan all keys")], "Largest keys", planted.bigKey],
      [[link("Hot keys"), button("Measure now")], "Busiest keys", HOT_KEY],
      [[link("Slow log"), link("Slowest")], "Slow commands", planted.script],
      [[link("Compare the settings")], "Settings of the nodes", wrongValue],
    ]) {
      assert.ok(clicks.length <= 2);
      await page.goto(cluster.origin);
      for (const target of clicks) await target.click();
      await firstRow(page, table).filter({ hasText: text }).waitFor();
    }
    await see(page, "capstan settings set maxmemory-policy VALUE");
  });

  test("the pages work without JavaScript, keys stay text, and a key leads to its shard", async (t) => {
    const page = await visit(t, cluster.origin, { javaScriptEnabled: false });
    await page.getByLabel("Admin token").fill(await cluster.token("ada", "operator"));
    await page.keyboard.press("Enter");
    await page.getByRole("link", { name: "Settings", exact: true }).click();
    await page.getByLabel("Part of a name").fill("appendfs");
    await page.keyboard.press("Enter");
    await page.waitForURL(/q=appendfs/);
    const reloadUntil = (locator) => eventually(`${locator} is shown`, async () => (await page.reload()) && locator.isVisible());
    await reloadUntil(firstRow(page, "Settings of the nodes").filter({ hasText: "appendfsync" }));
    await page.getByRole("link", { name: "Big keys", exact: true }).click();
    await page.getByLabel("Delimiter").fill("r");
    await Promise.all([page.waitForEvent("load"), page.getByRole("button", { name: "Scan all keys" }).click()]);
    await reloadUntil(page.getByRole("cell", { name: "user", exact: true }));
    await see(page, /<img src=x onerror=.*\\x1b\[2J:\\x0d/);
    assert.equal(await page.locator("main img, main script").count(), 0);
    await page.getByRole("link", { name: planted.bigKey }).click();
    await page.getByRole("link", { name: "Show the shard" }).click();
    await page.getByRole("heading", { name: `Shard ${replica.shard}`, exact: true }).waitFor();
  });

  test("a measurement can be interrupted, and the last result stays", async (t) => {
    const page = await visit(t, cluster.url);
    await page.goto(`${cluster.origin}/hot-keys`);
    // On a busy machine the measurement may end before it is interrupted.
    await eventually("a measurement is interrupted", async () => {
      await post(page, "/hot-keys/start", { sort: "time" });
      return (await (await post(page, "/hot-keys/interrupt", {})).text()).includes("was interrupted");
    });
    await see(page, "The last measurement was interrupted.");
    await firstRow(page, "Busiest keys").waitFor();
  });

  test("a viewer gets none of an operator's results, in a page or in an update", async (t) => {
    const [page, viewer] = [await visit(t, cluster.url), await visit(t, `${cluster.origin}/#token=${await cluster.token("vic", "viewer")}`)];
    const userData = /report:|trending|local sum|onerror| from 127/;
    for (const path of ["/big-keys", "/hot-keys", "/slow-log?sort=slowest"]) {
      await page.goto(cluster.origin + path);
      await see(page, userData);
      await viewer.goto(cluster.origin + path);
      await see(viewer, "need the role operator");
      const update = await viewer.request.get(`${cluster.origin}/sections?page=${encodeURIComponent(path)}`);
      assert.equal(update.status(), 200);
      assert.doesNotMatch((await viewer.content()) + (await update.text()), userData);
    }
    await firstRow(viewer, "Slow commands").filter({ hasText: /eval/i }).waitFor();
  });

  test("the results are accessible, light and dark, on a desktop and on a phone", async (t) => {
    for (const options of [{ viewport: DESKTOP, colorScheme: "dark" }, { viewport: PHONE }]) {
      const page = await visit(t, cluster.url, options);
      for (const path of PAGES) {
        await page.goto(cluster.origin + path);
        await page.locator("tbody tr").first().waitFor();
        await assertAccessible(page);
      }
    }
  });
});

test("the console of a cluster with TLS is served over TLS", async (t) => {
  const cluster = await devCluster("--tls", "--shards", 1, "--replicas", 0);
  t.after(() => cluster.stop());
  const page = await visit(t, cluster.url);
  await see(page, /Every slot is served/);
  assert.ok(page.url().startsWith("https://") && (await page.context().cookies())[0].secure);
  await page.getByRole("link", { name: "Rebalance…" }).click();
  await see(page, "nothing to do");
});

test("a plain group is shown with its Sentinel ports, and can fail over", async (t) => {
  const cluster = await devCluster("--plain");
  t.after(() => cluster.stop());
  await cluster.settle();
  const page = await visit(t, cluster.url);
  for (const text of ["mymaster", `127.0.0.1:${cluster.base + 25}`]) await see(page, text);
  assert.equal(await page.locator(".strip").or(page.getByText("Rebalance")).count(), 0);
  await assertAccessible(page);
  await page.getByRole("link", { name: "Group", exact: true }).click();
  await page.getByRole("heading", { name: "Plain group" }).waitFor();
  await page.getByRole("link", { name: "Fail over…" }).click();
  await page.getByRole("button", { name: "Fail over shard 1" }).click();
  await see(page, "Done.");
});

test("the overview names a slow disk, a lagging replica, a hot slot and a dead host", async (t) => {
  const cluster = await troubledCluster();
  t.after(() => cluster.stop());
  const { slow, lagging, hotSlot, deadHost } = cluster.planted;
  const url = `${cluster.origin}/#token=${await cluster.token("oncall", "operator")}`;
  const page = await visit(t, url);
  const sentences = [`Node ${slow} has a slow disk`, `replica ${lagging} lags`, `Slot ${hotSlot} is hot`, `Host ${deadHost} is down`];
  for (const sentence of sentences) {
    await eventually(sentence, async () => (await page.locator("main").textContent()).includes(sentence));
  }
  const hotFinding = page.locator(".finding", { hasText: `Slot ${hotSlot} is hot` }).first();
  await hotFinding.getByRole("link", { name: "Find the hot keys" }).click();
  await page.getByRole("button", { name: "Measure now" }).click();
  await page.getByRole("link", { name: "trending" }).waitFor();
  await see(page, new RegExp(`No answer from node ${deadHost}:\\d+ of shard \\d`));
  await page.goto(cluster.origin);
  await hotFinding.getByRole("link", { name: "Read the remedy" }).click();
  await page.getByRole("heading", { name: "Node overloaded" }).waitFor();
  await assertAllAccessible(t, url, [{ viewport: DESKTOP, colorScheme: "dark" }, { viewport: PHONE }]);
});
