// @ts-check
// The console's script. Pages are rendered on the server and work without it. It applies live updates, logs in
// with a token from the URL's fragment, shows the figures of charts, and adds a shortcut and the copy button.
/* global document, location, history, window, EventSource, Element, HTMLElement, HTMLInputElement */

/** The server sends an update at least every 2 s. A longer silence means that the connection is lost. */
const SILENCE_MAX_MS = 6000;
const POLL_INTERVAL_MS = 1000;
const POLL_TIMEOUT_MS = 10_000;
/** A stream that sends nothing in this time is probably held back by a proxy. */
const FIRST_EVENT_TIMEOUT_MS = 3000;
/** After a stream that has sent nothing, the page only polls for this long. */
const STREAM_RETRY_MS = 60_000;
/** A mark's text is shown while the cursor is within this share of the chart's width. */
const MARK_REACH = 0.03;

/** Attributes that record what the user has done, and that an update therefore leaves alone. */
const USER_ATTRIBUTES = ["open", "aria-valuenow", "aria-valuetext"];

/** @typedef {{count: number, sections: Record<string, string>}} Update The number of sections, and those that changed. */

/**
 * Makes the children of `shown` equal to those of `wanted`, and keeps the nodes that stay. Replacing them would
 * lose the focus, the selection, typed text and open details.
 * @param {Node} shown
 * @param {Node} wanted
 */
function patchChildren(shown, wanted) {
  const children = [...wanted.childNodes];
  children.forEach((child, at) => {
    const old = shown.childNodes[at];
    if (!old) shown.appendChild(child);
    else if (old.nodeName !== child.nodeName) shown.replaceChild(child, old);
    else if (!old.isEqualNode(child)) patch(old, child);
  });
  while (shown.childNodes.length > children.length) shown.lastChild?.remove();
}

/**
 * @param {Node} shown
 * @param {Node} wanted
 */
function patch(shown, wanted) {
  if (!(shown instanceof Element && wanted instanceof Element)) {
    shown.nodeValue = wanted.nodeValue;
    return;
  }
  for (const name of shown.getAttributeNames()) {
    if (!USER_ATTRIBUTES.includes(name) && !wanted.hasAttribute(name)) shown.removeAttribute(name);
  }
  for (const { name, value } of wanted.attributes) {
    if (shown.getAttribute(name) !== value && !USER_ATTRIBUTES.includes(name)) shown.setAttribute(name, value);
  }
  patchChildren(shown, wanted);
}

/**
 * @param {Element} sections
 * @param {Update} update
 */
function applyUpdate(sections, update) {
  while (sections.children.length > update.count) sections.lastElementChild?.remove();
  while (sections.children.length < update.count) {
    sections.appendChild(document.createElement("div")).className = "section";
  }
  for (const [at, html] of Object.entries(update.sections)) {
    const template = document.createElement("template");
    template.innerHTML = html;
    patchChildren(sections.children[Number(at)], template.content);
  }
}

/**
 * Passes the updates of a stream to `show`, until the stream ends or falls silent, or the page is hidden.
 * @param {string} query
 * @param {(update: Update) => void} show
 * @returns {Promise<boolean>} Whether the stream is worth opening again.
 */
function stream(query, show) {
  return new Promise((resolve) => {
    const source = new EventSource(`/updates?${query}`);
    let hasWorked = false;
    let silence = window.setTimeout(close, FIRST_EVENT_TIMEOUT_MS);

    function close() {
      source.close();
      window.clearTimeout(silence);
      document.removeEventListener("visibilitychange", close);
      resolve(hasWorked || document.hidden);
    }

    source.onmessage = (event) => {
      hasWorked = true;
      window.clearTimeout(silence);
      silence = window.setTimeout(close, SILENCE_MAX_MS);
      show(JSON.parse(event.data));
    };
    source.onerror = close;
    document.addEventListener("visibilitychange", close);
  });
}

/**
 * Fetches one update, or nothing if that fails. Shows the login page if the session has ended.
 * @param {string} query
 * @returns {Promise<Update | undefined>}
 */
async function poll(query) {
  try {
    const response = await fetch(`/sections?${query}`, { signal: AbortSignal.timeout(POLL_TIMEOUT_MS) });
    if (response.status === 401) location.reload();
    return response.ok ? await response.json() : undefined;
  } catch {
    return undefined;
  }
}

/**
 * Keeps the page up to date while it is visible. A browser has only six connections for each server, so only the
 * window that holds a lock has a stream, and the others poll.
 * @param {string} page
 * @param {Element} sections
 * @param {HTMLElement} warning
 */
async function follow(page, sections, warning) {
  const query = `page=${encodeURIComponent(page)}`;
  let silence = 0;
  let nextStreamAt = 0;

  function expectUpdate() {
    window.clearTimeout(silence);
    silence = window.setTimeout(() => (warning.hidden = document.hidden), SILENCE_MAX_MS);
  }

  /** @param {Update} update */
  function show(update) {
    applyUpdate(sections, update);
    drawReadout();
    warning.hidden = true;
    expectUpdate();
  }

  /** @param {Lock | null} lock */
  async function streamIfLocked(lock) {
    if (lock && !document.hidden && !(await stream(query, show))) nextStreamAt = performance.now() + STREAM_RETRY_MS;
  }

  document.addEventListener("visibilitychange", expectUpdate);
  expectUpdate();
  for (;;) {
    while (document.hidden) {
      await new Promise((resolve) => document.addEventListener("visibilitychange", resolve, { once: true }));
    }
    if (performance.now() >= nextStreamAt) {
      // A browser has no locks on plain HTTP outside loopback, and refuses them where site data is blocked.
      await navigator.locks?.request("stream", { ifAvailable: true }, streamIfLocked).catch(() => {});
    }
    const update = document.hidden ? undefined : await poll(query);
    if (update) show(update);
    await new Promise((resolve) => window.setTimeout(resolve, POLL_INTERVAL_MS));
  }
}

/**
 * The chart whose figures are shown, and the age of the moment that the user has chosen in it.
 * @type {{plot: HTMLElement, ageMs: number} | undefined}
 */
let reading;

/** @param {number} ageMs */
function formatAge(ageMs) {
  const seconds = Math.round(ageMs / 1000);
  const parts = [seconds >= 60 && `${Math.floor(seconds / 60)} min`, seconds % 60 > 0 && `${seconds % 60} s`];
  return seconds === 0 ? "now" : `${parts.filter(Boolean).join(" ")} ago`;
}

/**
 * Returns the figure that is nearest to `ageMs`, or nothing if the line has a gap there.
 * @param {string} points The line's `data-points`.
 * @param {number} ageMs
 * @param {number} gapMs
 */
function figureAt(points, ageMs, gapMs) {
  const pairs = points.split(";").map((point) => point.split("="));
  const distances = pairs.map(([age]) => Math.abs(Number(age) - ageMs));
  const nearest = Math.min(...distances);
  return nearest <= gapMs / 2 ? pairs[distances.indexOf(nearest)][1] : undefined;
}

/** Draws the cursor and the figures of `reading`, and returns them as a sentence. */
function drawReadout() {
  const cursor = reading?.plot.querySelector(".cursor");
  if (!reading || !cursor) return "";
  const { plot, ageMs } = reading;
  const percent = Math.max(0, 100 * (1 - ageMs / Number(plot.dataset.spanMs)));
  cursor.setAttribute("class", `cursor ${percent > 50 ? "left" : "right"}`);
  for (const name of ["x1", "x2"]) cursor.firstElementChild?.setAttribute(name, `${percent}%`);
  cursor.lastElementChild?.setAttribute("x", `${percent}%`);
  cursor.querySelector("time")?.replaceChildren(formatAge(ageMs));
  const figures = [...cursor.querySelectorAll("p")].map((row) => {
    const figure = figureAt(row.dataset.points ?? "", ageMs, Number(plot.dataset.gapMs));
    row.querySelector("b")?.replaceChildren(figure ?? "-");
    return `${row.dataset.name} ${figure ?? "not measured"}`;
  });
  return [`${formatAge(ageMs)}: ${figures.join(", ")}`, ...showMarks(plot, ageMs)].join(". ");
}

/**
 * Shows the texts of the marks that are near `ageMs`, hides the others, and returns those that are shown.
 * @param {HTMLElement} plot
 * @param {number} ageMs
 */
function showMarks(plot, ageMs) {
  const reachMs = Math.max(Number(plot.dataset.stepMs), Number(plot.dataset.spanMs) * MARK_REACH);
  const marks = [...plot.querySelectorAll(".event")];
  for (const mark of marks) mark.toggleAttribute("hidden", Math.abs(Number(mark.getAttribute("data-age-ms")) - ageMs) > reachMs);
  return marks.filter((mark) => !mark.hasAttribute("hidden")).map((mark) => mark.textContent);
}

function hideReadout() {
  reading?.plot.querySelector(".cursor")?.setAttribute("class", "cursor");
  reading = undefined;
}

/**
 * Shows the figures of `plot` at an age, and tells a screen reader. Updates redraw the figures silently.
 * @param {HTMLElement} plot
 * @param {number} ageMs
 */
function showReadout(plot, ageMs) {
  hideReadout();
  reading = { plot, ageMs: Math.max(0, Math.min(ageMs, Number(plot.dataset.spanMs))) };
  plot.setAttribute("aria-valuenow", String(-Math.round(reading.ageMs / 1000)));
  plot.setAttribute("aria-valuetext", drawReadout());
}

/** @param {EventTarget | null} target */
function plotOf(target) {
  const plot = target instanceof Element && target.closest(".plot");
  return plot instanceof HTMLElement ? plot : undefined;
}

/** @param {PointerEvent} event */
function readAtPointer({ target, clientX }) {
  const plot = plotOf(target);
  if (plot) {
    const { right, width } = plot.getBoundingClientRect();
    showReadout(plot, ((right - clientX) / width) * Number(plot.dataset.spanMs));
  } else if (!reading?.plot.matches(":focus-visible")) {
    hideReadout();
  }
}

/** @param {KeyboardEvent} event */
function readAtKey(event) {
  const plot = plotOf(event.target);
  if (!plot || event.altKey || event.ctrlKey || event.metaKey) return;
  if (event.key === "Escape") return hideReadout();
  const steps = { ArrowLeft: 1, ArrowDown: 1, ArrowRight: -1, ArrowUp: -1, PageDown: 12, PageUp: -12, Home: Infinity, End: -Infinity };
  const count = new Map(Object.entries(steps)).get(event.key);
  if (count === undefined) return;
  event.preventDefault();
  showReadout(plot, (reading?.plot === plot ? reading.ageMs : 0) + count * Number(plot.dataset.stepMs));
}

/** Logs in if the URL has a token, after taking the token out of the address bar and the browser's history. */
function logInFromFragment() {
  const token = new URLSearchParams(location.hash.slice(1)).get("token");
  if (!token) return;
  const next = location.pathname + location.search;
  history.replaceState(null, "", next);
  const form = Object.assign(document.createElement("form"), { method: "post", action: "/login" });
  for (const [name, value] of Object.entries({ token, next })) {
    form.append(Object.assign(document.createElement("input"), { type: "hidden", name, value }));
  }
  document.body.appendChild(form).submit();
}

document.addEventListener("keydown", (event) => {
  if (event.key !== "/" || event.ctrlKey || event.metaKey || event.target instanceof HTMLInputElement) return;
  event.preventDefault();
  document.getElementById("search")?.focus();
});

document.addEventListener("click", async ({ target }) => {
  if (!(target instanceof HTMLElement) || !target.dataset.copy) return;
  const copied = await navigator.clipboard?.writeText(target.dataset.copy).then(() => true, () => false);
  target.textContent = copied ? "Copied" : "Select the text to copy it";
});

document.addEventListener("pointermove", readAtPointer);
document.addEventListener("pointerdown", readAtPointer);
document.addEventListener("keydown", readAtKey);
document.addEventListener("focusin", ({ target }) => {
  const plot = plotOf(target);
  if (plot && plot !== reading?.plot) showReadout(plot, 0);
});
document.addEventListener("focusout", ({ target }) => target === reading?.plot && hideReadout());

window.addEventListener("hashchange", logInFromFragment);
logInFromFragment();

const page = document.getElementById("content")?.dataset.updates;
const [sections, warning] = [document.getElementById("sections"), document.getElementById("disconnected")];
if (page && sections && warning) void follow(page, sections, warning);
