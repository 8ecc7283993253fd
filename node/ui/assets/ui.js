// Keeps the page up to date, reports when it is stale or its session expires, and handles the copy buttons. Pages also work without it.

const REFRESH_MS = 2000;
const TIMEOUT_MS = 10_000;
/** A page that takes long to render is refreshed less often, so that it uses at most a tenth of a server's core. */
const IDLE_FACTOR = 10;
/** Live traffic is up to 13 s old when it is read, so its pages may use a quarter of a core to keep up. */
const TRAFFIC_IDLE_FACTOR = 3;
const REFRESH_MAX_MS = 10_000;
const EXPIRY_CHECK_MS = 1000;

const expiryBanner = document.getElementById("expiry");
let session = readSession(expiryBanner);

/**
 * The server sends the remaining time, because the browser's clock may be wrong.
 * @param {HTMLElement | null} banner
 */
function readSession(banner) {
  const { secondsLeft, warningSeconds, renewal = "", namespace = "" } = banner?.dataset ?? {};
  const expiresAt = Date.now() + 1000 * Number(secondsLeft);
  return { expiresAt, warnsAt: expiresAt - 1000 * Number(warningSeconds), renewal, namespace };
}

/**
 * Changes the banner only when its state changes, because a screen reader announces each change.
 * @param {HTMLElement} banner
 */
function showExpiry(banner) {
  const state = Date.now() >= session.expiresAt ? "expired" : Date.now() >= session.warnsAt ? "expiring" : "valid";
  if (banner.dataset.state === state) return;

  const time = new Date(session.expiresAt).toLocaleTimeString([], { timeStyle: "short" });
  const text = state === "expired" ? "Your session has expired. " : `Your session expires at ${time}. `;
  const link = Object.assign(document.createElement("a"), { href: session.renewal, textContent: "Sign in again" });

  banner.replaceChildren(...(state === "valid" ? [] : [text, link]));
  banner.hidden = state === "valid";
  banner.dataset.state = state;
}

/**
 * Updates `current` in place, which preserves the focus, the selection, typed text and open details.
 * @param {ChildNode} current
 * @param {ChildNode} next
 */
function update(current, next) {
  if (current.nodeName !== next.nodeName) {
    current.replaceWith(next);
  } else if (current instanceof Element && next instanceof Element) {
    updateAttributes(current, next);
    updateChildren(current, next);
  } else if (current.nodeValue !== next.nodeValue) {
    current.nodeValue = next.nodeValue;
  }
}

/**
 * @param {Element} current
 * @param {Element} next
 */
function updateAttributes(current, next) {
  for (const name of new Set([...current.getAttributeNames(), ...next.getAttributeNames()])) {
    const value = next.getAttribute(name);
    if (name === "open" || name === "data-copied" || value === current.getAttribute(name)) continue;
    if (value === null) current.removeAttribute(name);
    else current.setAttribute(name, value);
  }
}

/**
 * Matches children by their ID if they have one, so that a row keeps its state when new rows arrive above it.
 * @param {Element} current
 * @param {Element} next
 */
function updateChildren(current, next) {
  const idOf = (/** @type {Node} */ node) => (node instanceof Element ? node.getAttribute("id") : null);
  const wantedIds = new Set([...next.children].map(idOf));
  for (const child of [...current.children]) {
    if (idOf(child) && !wantedIds.has(idOf(child))) child.remove();
  }
  let cursor = current.firstChild;
  for (const child of [...next.childNodes]) {
    // Skip surplus whitespace before a matching row.
    while (cursor instanceof Text && idOf(child)) {
      const following = cursor.nextSibling;
      cursor.remove();
      cursor = following;
    }
    if (cursor && idOf(cursor) === idOf(child)) {
      const following = cursor.nextSibling;
      update(cursor, child);
      cursor = following;
    } else {
      current.insertBefore(child, cursor);
    }
  }
  while (cursor) {
    const following = cursor.nextSibling;
    cursor.remove();
    cursor = following;
  }
}

/**
 * Fetches the page again. Returns the reason if that fails.
 * @param {HTMLElement} content
 * @returns {Promise<string | null>}
 */
async function refresh(content) {
  let response, page;
  try {
    response = await fetch(location.href, { signal: AbortSignal.timeout(TIMEOUT_MS) });
    page = new DOMParser().parseFromString(await response.text(), "text/html");
  } catch {
    return "The server does not respond.";
  }
  if (response.redirected) {
    // The session has ended. Without its cookie, the server no longer knows its namespace.
    const target = new URL(response.url);
    if (target.pathname === "/ui/sign-in") target.searchParams.set("ns", session.namespace);
    location.assign(target);
  }
  const next = page.getElementById("content");
  if (!next || response.status >= 500) {
    return page.getElementById("failure")?.textContent ?? `The server responded with status ${response.status}.`;
  }
  update(content, next);
  // The user may have signed in again in another tab.
  session = readSession(page.getElementById("expiry"));
  return null;
}

/** @returns {Promise<void>} */
async function untilVisible() {
  while (document.hidden) {
    await new Promise((resolve) => document.addEventListener("visibilitychange", resolve, { once: true }));
  }
}

/**
 * Returns the pause after a refresh that took `elapsed` milliseconds.
 * @param {number} elapsed
 * @param {HTMLElement} content
 */
function delayAfter(elapsed, content) {
  if (content.dataset.live === "traffic") {
    return Math.min(Math.max(REFRESH_MS - elapsed, TRAFFIC_IDLE_FACTOR * elapsed), REFRESH_MAX_MS);
  }
  return Math.min(Math.max(REFRESH_MS, IDLE_FACTOR * elapsed), REFRESH_MAX_MS);
}

/**
 * @param {HTMLElement} content
 * @param {HTMLElement} banner
 */
async function keepUpToDate(content, banner) {
  let [updatedAt, delay] = [new Date(), REFRESH_MS];
  while (content.hasAttribute("data-live")) {
    await new Promise((resolve) => setTimeout(resolve, delay));
    await untilVisible();
    const start = performance.now();
    const failure = await refresh(content);
    delay = failure ? REFRESH_MS : delayAfter(performance.now() - start, content);
    if (!failure) updatedAt = new Date();
    const text = failure ? `This data is stale: it is from ${updatedAt.toLocaleTimeString()}. ${failure} Retrying.` : "";
    if (banner.textContent !== text) banner.textContent = text;
    banner.hidden = !failure;
  }
}

/** @param {HTMLElement} button */
async function copy(button) {
  const isCopied = await navigator.clipboard.writeText(button.dataset.copy ?? "").then(
    () => true,
    () => false,
  );
  if (!isCopied) prompt("The browser does not allow copying. Copy this text yourself:", button.dataset.copy);
  const announcement = document.getElementById("announcement");
  if (announcement) announcement.textContent = isCopied ? "Copied" : "";
  button.toggleAttribute("data-copied", isCopied);
  setTimeout(() => button.removeAttribute("data-copied"), 1500);
}

document.addEventListener("click", ({ target }) => {
  if (target instanceof HTMLElement && target.matches("[data-copy]")) void copy(target);
});

// Reload and Back must not repeat the outcome of an action.
const address = new URL(location.href);
for (const outcome of ["done", "interrupted"]) {
  if (!address.searchParams.has(outcome)) continue;
  address.searchParams.delete(outcome);
  history.replaceState(null, "", address);
}

// A single timeout would be late after the computer has slept.
if (expiryBanner) {
  showExpiry(expiryBanner);
  setInterval(() => showExpiry(expiryBanner), EXPIRY_CHECK_MS);
}

// Reload and Back must neither resend the form that created a secret, nor restore the secret from the page cache.
const secret = document.getElementById("secret");
if (secret) {
  history.replaceState(null, "", secret.dataset.listPage);
  addEventListener("pagehide", () => secret.remove());
  addEventListener("pageshow", ({ persisted }) => {
    if (persisted) location.reload();
  });
}

// A second click would discard the response to the first, which is the only one that has the secret.
for (const button of document.querySelectorAll("[data-submit-once]")) {
  button.closest("form")?.addEventListener("submit", () => button.setAttribute("disabled", ""));
  addEventListener("pageshow", () => button.removeAttribute("disabled"));
}

const [content, banner] = ["content", "stale"].map((id) => document.getElementById(id));
if (content && banner) void keepUpToDate(content, banner);
