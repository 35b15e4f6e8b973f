// @ts-check
// The console's script. Pages are rendered on the server and work without it. It applies live updates, logs in
// with a token from the URL's fragment, and adds a shortcut and the copy button.
/* global document, location, history, window, EventSource, Element, HTMLElement, HTMLInputElement */

/** The server sends an update at least every 2 s. A longer silence means that the connection is lost. */
const SILENCE_MAX_MS = 6000;
const RETRY_MS = 1000;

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
    if (name !== "open" && !wanted.hasAttribute(name)) shown.removeAttribute(name);
  }
  for (const { name, value } of wanted.attributes) {
    if (shown.getAttribute(name) !== value) shown.setAttribute(name, value);
  }
  patchChildren(shown, wanted);
}

/**
 * @param {Element} sections
 * @param {{count: number, sections: Record<string, string>}} update The number of sections, and those that changed.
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
 * Keeps the page up to date while it is visible. A hidden one closes its stream, because a browser has only a few
 * connections for each server.
 * @param {string} page
 * @param {Element} sections
 * @param {HTMLElement} warning
 */
function follow(page, sections, warning) {
  /** @type {EventSource | undefined} */
  let source;
  let retry = 0;
  let silence = 0;

  function expectUpdate() {
    window.clearTimeout(silence);
    silence = window.setTimeout(() => {
      warning.hidden = false;
      connect();
    }, SILENCE_MAX_MS);
  }

  /** Shows the login page if the stream was refused because the session has ended. */
  async function reloadIfLoggedOut() {
    const response = await fetch("/updates?page=", { method: "HEAD" }).catch(() => undefined);
    if (response?.status === 401) location.reload();
  }

  function open() {
    source?.close();
    window.clearTimeout(retry);
    if (document.hidden) return;
    const opened = new EventSource(`/updates?page=${encodeURIComponent(page)}`);
    source = opened;
    opened.onmessage = (event) => {
      applyUpdate(sections, JSON.parse(event.data));
      warning.hidden = true;
      expectUpdate();
    };
    opened.onerror = () => {
      if (opened.readyState === EventSource.CLOSED) void reloadIfLoggedOut();
      opened.close();
      retry = window.setTimeout(open, RETRY_MS);
    };
  }

  function connect() {
    open();
    if (document.hidden) window.clearTimeout(silence);
    else expectUpdate();
  }

  document.addEventListener("visibilitychange", connect);
  connect();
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

window.addEventListener("hashchange", logInFromFragment);
logInFromFragment();

const page = document.getElementById("content")?.dataset.updates;
const [sections, warning] = [document.getElementById("sections"), document.getElementById("disconnected")];
if (page && sections && warning) follow(page, sections, warning);
