// An operator, a namespace administrator and a guest look at real traffic. This script runs the applications and the
// clients behind the proxies that web_ui.rs has started.
const assert = require("node:assert/strict");
const { once } = require("node:events");
const http = require("node:http");
const { api, click, inspect, inspectWithoutColor, runSteps, see, setup, until } = require("./browser.js");

const MARKUP = `<img src=x onerror="window.injected=1">`;
const ALLOWED_PAIRS = [
  "storefront>checkout",
  "mobile-api>checkout",
  "checkout>payments",
  "checkout>inventory",
  "checkout>orders-db",
  "aggregator>inventory",
  "team/billing>team/ledger",
];
/** The pause between the requests of each client. */
const REQUEST_INTERVALS_MS = { storefront: 100, "mobile-api": 200, checkout: 250, aggregator: 10_000 };
const DEFAULT_INTERVAL_MS = 1000;
/** `checkout` fails one in this many requests of `mobile-api`. */
const ERROR_PERIOD = 10;
const base = setup.servers[0].url;

const applications = {};
const clients = [];

const visit = (page, path) => page.goto(`${base}/ui/${path}`);
const neighbors = (page, side) => page.locator(`#topology-${side} > li:has(.neighbor)`);
const neighbor = (page, side, name) => neighbors(page, side).filter({ has: page.getByRole("heading", { name, exact: true }) });
const seeIn = (locator, text) => locator.getByText(text).first().waitFor();

function setIntention(pair, Action) {
  const [source, destination] = pair.split(">");
  return api("PUT", `/v1/connect/intentions/exact?source=${source}&destination=${destination}`, { Action });
}

async function startApplication(service) {
  let mobileRequests = 0;
  const server = http.createServer((request, response) => {
    const isMobile = request.headers["x-forwarded-client-cert"]?.endsWith("/mobile-api");
    response.statusCode = isMobile && ++mobileRequests % ERROR_PERIOD === 0 ? 500 : 200;
    response.end();
  });

  const { hostname, port } = new URL(`http://${setup.applications[service]}`);
  await once(server.listen(Number(port), hostname), "listening");
  applications[service] = server;
}

function stopApplication(service) {
  applications[service].close();
  applications[service].closeAllConnections();
}

/** Each request has its own connection. The pages show its outcome, so the client ignores it. */
function startClient(pair) {
  const send = () => http.get(`http://${setup.upstreams[pair]}/`, { agent: false }, (response) => response.resume()).on("error", () => {});
  send();
  clients.push(setInterval(send, REQUEST_INTERVALS_MS[pair.split(">")[0]] ?? DEFAULT_INTERVAL_MS));
}

async function startMesh() {
  for (const pair of [...ALLOWED_PAIRS, "checkout>notifications"]) await setIntention(pair, "allow");
  await setIntention("reports>checkout", "deny");

  for (const service of Object.keys(setup.applications)) {
    await startApplication(service);
    const [name, namespace = "default"] = service.split("/").reverse();
    await until(`${service} to pass its check`, async () => (await api("GET", `/v1/health/connect/${name}?passing&ns=${namespace}`)).length > 0);
  }

  Object.keys(setup.upstreams).forEach(startClient);
}

async function signIn(page, token, path) {
  await page.context().clearCookies();
  await visit(page, path);
  await page.getByLabel("ACL token").fill(token);
  await click(page, "button", "Sign in");
  await page.getByRole("button", { name: "Sign out" }).waitFor();
}

async function readTopology(page) {
  await signIn(page, setup.token, "services/details?service=checkout");

  // The page is not reloaded, so these figures arrive with its own refreshes.
  await seeIn(neighbor(page, "callers", "storefront"), "Healthy");
  await seeIn(neighbor(page, "callers", "mobile-api"), "Degraded");
  await seeIn(neighbor(page, "callers", "reports"), "Failing");
  await seeIn(neighbor(page, "upstreams", "payments"), "Healthy");
  await seeIn(neighbor(page, "upstreams", "orders-db"), /[\d.]+ conn\/s/);
  await seeIn(neighbor(page, "upstreams", "notifications"), "Named by an intention");

  assert.deepEqual(await neighbors(page, "callers").getByRole("heading").allInnerTexts(), ["reports", "mobile-api", "storefront"]);
  assert.match(await neighbor(page, "callers", "storefront").innerText(), /[\d.]+ req\/s\s+Success\s+100 %\s+p50\s+[\d.]+ m?s.*Allowed · mTLS/s);
  assert.match(await neighbor(page, "callers", "mobile-api").innerText(), /\d+ × server error/);
  assert.match(await neighbor(page, "callers", "reports").innerText(), /\d+ × denied.*Denied · mTLS/s);

  await click(page, "link", "Diagnose checkout to payments");
  await seeIn(page.locator("#cause"), "Every step from checkout to payments has passed");
  await inspect(page, "diagnosis-passed");
}

async function followFailure(page) {
  await click(page, "link", "Back to the service");
  stopApplication("payments");
  const payments = neighbor(page, "upstreams", "payments");
  await seeIn(payments, "Failing");
  assert.equal(await neighbors(page, "upstreams").getByRole("heading").first().innerText(), "payments");

  // The intention still allows the pair, which must not read as good news.
  const decision = page.locator("#callees").getByRole("row", { name: /^payments/ });
  await seeIn(decision, "Failing");
  assert.equal(await decision.locator(".ok").count(), 0);

  await inspect(page, "topology");
  await inspectWithoutColor(page, "topology");
  const pattern = (line) => line.locator(".wire").evaluate((wire) => getComputedStyle(wire, "::before").borderTop.split(" ", 2).join(" "));
  const states = [payments, neighbor(page, "callers", "mobile-api"), neighbor(page, "callers", "storefront"), neighbor(page, "upstreams", "notifications")];
  assert.equal(new Set(await Promise.all(states.map(pattern))).size, states.length);

  await payments.locator(".wire").click();
  await seeIn(page.locator("#cause"), "Discovery fails from checkout to payments");
  const { Cause } = await api("GET", "/v1/carrack/diagnose?source=checkout&destination=payments");
  await seeIn(page.locator("#cause"), Cause.Message.replaceAll("`", ""));
  assert.deepEqual(await page.locator("#steps h3").allInnerTexts(), ["Identity", "Trust", "Discovery", "Route", "Authorization", "Observation"]);
  await see(page, "checkout may reach payments");
  assert.equal(await page.locator(".verdict.ok").count(), 0);
  await inspect(page, "diagnosis-failed");
}

async function copyRepair(page) {
  await visit(page, "intentions/explain?source=reports&destination=checkout");
  await seeIn(page.locator("#cause"), "Authorization fails");

  const { Cause } = await api("GET", "/v1/carrack/diagnose?source=reports&destination=checkout");
  await page.locator("#cause").getByRole("button", { name: "Copy the command" }).click();
  await until("the clipboard", async () => (await page.evaluate(() => navigator.clipboard.readText())) === Cause.Command);
  await inspect(page, "diagnosis-denied");
}

async function readCheckOutputAsText(page) {
  const instance = { Name: "notifications", Port: 9, Connect: { Native: true }, Check: { TTL: "1h" } };
  await api("PUT", "/v1/agent/service/register", instance, setup.agent);
  await api("PUT", "/v1/agent/check/update/service:notifications", { Status: "critical", Output: MARKUP }, setup.agent);

  await visit(page, "intentions/explain?source=checkout&destination=notifications");
  await seeIn(page.locator("#step-discovery"), MARKUP);
  assert.equal(await page.evaluate(() => window.injected), undefined);
}

async function readHundredNeighbors(page) {
  const Sources = Array.from({ length: 100 }, (_, number) => ({ Name: `recommendations-feature-store-${number}`, Action: "allow" }));
  await api("PUT", "/v1/config", { Kind: "service-intentions", Name: "aggregator", Sources });

  await visit(page, "services/details?service=aggregator");
  await see(page, "99 failing");
  await see(page, "Show all 100 upstreams");
  assert.deepEqual([await neighbors(page, "callers").count(), await neighbors(page, "upstreams").count()], [5, 5]);
  await inspect(page, "topology-100");

  await click(page, "link", "Show all 100 upstreams");
  await click(page, "link", "Next");
  await see(page, "Page 2 of 2");
  assert.equal(await neighbors(page, "upstreams").count(), 50);
  assert.equal(await neighbors(page, "upstreams").getByRole("heading").last().innerText(), "inventory");
  await inspect(page, "topology-100-all");
}

async function filterTraffic(page) {
  await visit(page, "intentions");
  await click(page, "link", "Traffic");
  await see(page, "Page 1 of 3");
  assert.equal(await page.locator("#traffic tbody tr").count(), 50);

  await page.getByLabel("Service", { exact: true }).fill("checkout");
  await click(page, "button", "Filter");
  await page.waitForURL(/search=checkout/);
  assert.equal(await page.locator("#traffic tbody tr").count(), 6);
  await inspect(page, "traffic");
  await inspectWithoutColor(page, "traffic");

  await page.getByLabel("Health").selectOption("failing");
  await click(page, "button", "Filter");
  await page.waitForURL(/health=failing/);
  assert.deepEqual(await page.locator("#traffic tbody th").allInnerTexts(), ["checkout → payments", "reports → checkout"]);
}

/** Runs in the browser. Returns the words that span several lines. */
function findBrokenWords(cells) {
  const texts = cells.map((cell) => cell.firstChild).filter((node) => node instanceof window.Text);
  const ranges = texts.flatMap((text) =>
    [...text.data.matchAll(/\w+/g)].map((word) => {
      const range = document.createRange();
      range.setStart(text, word.index);
      range.setEnd(text, word.index + word[0].length);
      return range;
    }),
  );
  return ranges.filter((range) => range.getClientRects().length > 1).map(String);
}

async function pageThroughMatrix(page) {
  for (let number = 10; number < 22; number++) await setIntention(`storefront>warehouse-${number}`, "allow");

  await visit(page, "intentions?view=matrix");
  await click(page, "link", "Next sources");
  await page.waitForURL(/rows=2/);
  await inspect(page, "matrix");

  for (const width of [360, 1600]) {
    await page.setViewportSize({ width, height: 900 });
    assert.deepEqual(await page.locator(".matrix th").evaluateAll(findBrokenWords), []);
  }

  await click(page, "link", "Next destinations");
  await page.getByRole("link", { name: "storefront to warehouse-21: Allow" }).waitFor();
}

async function seeRepair(page) {
  await visit(page, "intentions/explain?source=checkout&destination=payments");
  await startApplication("payments");
  await seeIn(page.locator("#cause"), "Every step from checkout to payments has passed");
}

async function readAsAdministrator(page) {
  await signIn(page, setup.administrator, "services/details?service=ledger");
  await seeIn(neighbor(page, "callers", "team/billing"), "Healthy");
  await inspect(page, "topology-administrator");

  await click(page, "link", "Diagnose team/billing to team/ledger");
  await page.locator("#step-authorization").getByText("Passed", { exact: true }).waitFor();
  await inspect(page, "diagnosis-administrator");

  await visit(page, "intentions?view=traffic");
  assert.deepEqual(await page.locator("#traffic tbody th").allInnerTexts(), ["team/billing → team/ledger"]);

  await visit(page, "services/details?service=default/checkout");
  await seeIn(page.locator("#topology"), "This section needs");
  assert.doesNotMatch(await page.content(), /storefront|payments/);
}

async function readAsGuest(page, errors) {
  await api("PUT", "/v1/acl/policy", { Name: "guests", Rules: `service "checkout" { policy = "read" }` });
  const token = await api("PUT", "/v1/acl/token", { Policies: [{ Name: "guests" }] });

  await signIn(page, token.SecretID, "services/details?service=checkout");
  await see(page, "The traffic is hidden");
  await seeIn(neighbor(page, "upstreams", "payments"), "Traffic unknown");
  assert.equal(await page.locator("#topology .ok").count(), 0);
  await inspect(page, "topology-guest");

  await click(page, "link", "Diagnose checkout to payments");
  await seeIn(page.locator("#cause"), "cannot be checked");
  await seeIn(page.locator("#decision"), "intention:read");
  await inspect(page, "diagnosis-guest");

  await visit(page, "intentions?view=traffic");
  await see(page, "You may not read the traffic");
  assert.deepEqual(errors, []);
}

async function main() {
  try {
    await startMesh();
    await runSteps(
      [`${base}/ui`],
      [
        readTopology,
        followFailure,
        copyRepair,
        readCheckOutputAsText,
        readHundredNeighbors,
        filterTraffic,
        pageThroughMatrix,
        seeRepair,
        readAsAdministrator,
        readAsGuest,
      ],
    );
  } finally {
    clients.forEach(clearInterval);
    Object.keys(applications).forEach(stopApplication);
  }
}

void main();
