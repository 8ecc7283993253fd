// Starts Debian's Chromium, and provides the steps and checks that the scenarios share. The script's argument describes
// the running datacenters; see web_ui.rs.
const assert = require("node:assert/strict");
const { createRequire } = require("node:module");

// The npm packages are installed in the working directory, which is outside of the source tree.
const requirePackage = createRequire(`${process.cwd()}/`);
const axe = requirePackage("axe-core");
const { chromium } = requirePackage("playwright-core");

const PATIENCE_MS = 180_000;
const setup = JSON.parse(process.argv.at(-1));
const screenshots = process.env.CARRACK_SCREENSHOTS;

async function send(method, path, body, base = setup.servers[0].url) {
  const response = await fetch(base + path, { method, headers: { "X-Consul-Token": setup.token }, body: body && JSON.stringify(body) });
  return { path, status: response.status, text: await response.text() };
}

function decode({ path, status, text }) {
  assert.equal(status, 200, `${path}: ${text}`);
  return text && JSON.parse(text);
}

const api = async (...request) => decode(await send(...request));

/** Repeats a request while it is refused temporarily: a busy machine may hit the rate limit or hold an election. */
async function idempotentApi(...request) {
  let response;
  await until(`a response to ${request[1]}`, async () => {
    response = await send(...request);
    return ![429, 500, 503].includes(response.status);
  });
  return decode(response);
}

async function until(what, check) {
  for (const deadline = Date.now() + PATIENCE_MS; !(await check()); await new Promise((resolve) => setTimeout(resolve, 200))) {
    assert.ok(Date.now() < deadline, `timed out waiting for ${what}`);
  }
}

/** Checks the open page at both widths and in both themes. */
async function inspect(page, name) {
  await page.waitForLoadState();
  await page.evaluate(axe.source);
  for (const [width, colorScheme] of [[360, "dark"], [360, "light"], [1600, "dark"], [1600, "light"]]) {
    await page.setViewportSize({ width, height: 900 });
    await page.emulateMedia({ colorScheme });
    if (screenshots) await page.screenshot({ path: `${screenshots}/${name}-${width}-${colorScheme}.png`, fullPage: true, caret: "initial", animations: "disabled" });
    const { violations } = await page.evaluate(() => window.axe.run({ preload: false, resultTypes: ["violations"] }));
    const serious = violations.filter(({ impact }) => ["serious", "critical"].includes(impact));
    assert.deepEqual(serious.map(({ id, nodes }) => `${name} ${width} ${colorScheme}: ${id} in ${nodes[0].html}`), []);
    assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), width, `${name} overflows`);
  }
  assert.equal(await page.evaluate(() => window.injected), undefined);
}

/** Saves the open page in grayscale, to show whether its states can be told apart without color. */
async function inspectWithoutColor(page, name) {
  if (!screenshots) return;

  const devtools = await page.context().newCDPSession(page);
  await devtools.send("Emulation.setEmulatedVisionDeficiency", { type: "achromatopsia" });
  await page.screenshot({ path: `${screenshots}/${name}-grayscale.png`, fullPage: true, caret: "initial" });
  await devtools.send("Emulation.setEmulatedVisionDeficiency", { type: "none" });
  await devtools.detach();
}

const click = (page, role, name) => page.getByRole(role, { name, exact: true }).click();
const open = (page, name) => page.getByRole("navigation", { name: "Views" }).getByRole("link", { name }).click();
const see = (page, text) => page.getByText(text).filter({ visible: true }).first().waitFor();

async function confirm(page, button, command) {
  await see(page, command);
  await click(page, "button", button);
  await page.locator(".toast").waitFor({ state: "attached" });
}

/** Calls each step with the page and its errors so far. A request outside of `allowedPrefixes` counts as an error. */
async function runSteps(allowedPrefixes, steps) {
  // Chromium's own services must not reach the network, and its sandbox does not work as root.
  const browser = await chromium.launch({ executablePath: "/usr/bin/chromium", args: ["--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.*, EXCLUDE localhost"] });
  const context = await browser.newContext({ permissions: ["clipboard-read", "clipboard-write"] });
  const page = await context.newPage();
  page.setDefaultTimeout(PATIENCE_MS);

  const errors = [];
  const isAllowed = (url) => allowedPrefixes.some((prefix) => url.startsWith(prefix));
  // The provider has no icon. The web UI declares its own, so the browser requests no favicon.ico from it.
  const isError = (message) => message.type() === "error" && !message.location().url.endsWith("/favicon.ico");
  page.on("console", (message) => isError(message) && errors.push(message.text()));
  page.on("pageerror", (error) => errors.push(String(error)));
  page.on("request", (request) => isAllowed(request.url()) || errors.push(`a request to ${request.url()}`));

  try {
    for (const step of steps) await step(page, errors);
  } catch (error) {
    console.error(page.url(), await page.locator("body").innerText(), errors);
    throw error;
  } finally {
    await browser.close();
  }
}

module.exports = { api, click, confirm, idempotentApi, inspect, inspectWithoutColor, open, runSteps, see, setup, until };
