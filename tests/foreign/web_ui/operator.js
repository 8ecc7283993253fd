// An operator signs in with a token, and works with the views of two datacenters.
const assert = require("node:assert/strict");
const { readFileSync } = require("node:fs");
const { api, click, confirm, inspect, open, runSteps, see, setup, until } = require("./browser.js");

const MARKUP = `<img src=x onerror="window.injected=1"><script>window.injected=1</script> & "quotes"`;
const CERTIFICATES = 10_000;
const SERVICES = ["api", "billing", "checkout", "db", "search", "web"];
const base = setup.servers[0].url;

const leaves = {};
async function isAuthorized(source, destination) {
  const body = { Target: destination, ClientCertURI: leaves[source].ServiceURI };
  return (await api("POST", "/v1/agent/connect/authorize", body, setup.agent)).Authorized;
}

async function createMesh() {
  for (const service of SERVICES) leaves[service] = await api("GET", `/v1/agent/connect/ca/leaf/${service}`, undefined, setup.agent);
  await api("GET", "/v1/agent/connect/ca/leaf/api", undefined, setup.secondary);
  const intention = (pair, body) => api("PUT", `/v1/connect/intentions/exact?source=${pair.replace(">", "&destination=")}`, body);
  for (const pair of ["web>api", "web>search", "api>db", "checkout>billing", "billing>db"]) await intention(pair, { Action: "allow" });
  await intention("*>db", { Action: "deny", Description: "Only listed services reach the database" });
  await intention("web>checkout", { Permissions: [{ Action: "allow", HTTP: { PathPrefix: "/cart" } }] });
  for (const [pair, count] of [["web>api", 48], ["api>db", 31], ["web>db", 7], ["checkout>billing", 12], ["search>billing", 3]]) {
    for (let done = 0; done < count; done++) await isAuthorized(...pair.split(">"));
  }
  const policy = await api("PUT", "/v1/acl/policy", { Name: "on-call", Description: MARKUP, Rules: `operator = "read" # ${MARKUP}` });
  await api("PUT", "/v1/acl/role", { Name: "operators", Policies: [{ ID: policy.ID }] });
  await api("PUT", "/v1/acl/token", { Description: MARKUP, Roles: [{ Name: "operators" }], ExpirationTTL: "24h" });
  await api("PUT", "/v1/acl/token", { Description: "Checkout deployment", ServiceIdentities: [{ ServiceName: "checkout" }] });
}

async function signIn(page) {
  await page.goto(`${base}/ui/trust`);
  await inspect(page, "sign-in");
  await page.getByLabel("ACL token").focus();
  await page.keyboard.type(setup.token);
  await page.keyboard.press("Enter");
  await page.waitForURL(`${base}/ui/trust`);
  assert.equal(await page.evaluate(() => document.cookie), "");
  const [download] = await Promise.all([page.waitForEvent("download"), click(page, "link", "Download roots.pem")]);
  assert.match(readFileSync(await download.path(), "utf8"), /^-----BEGIN CERTIFICATE-----/);
}

async function followRotation(page) {
  const activeRoot = async () => (await api("GET", "/v1/connect/ca/roots")).ActiveRootID;
  const start = async (activation) => {
    await page.getByLabel("Activation").selectOption(activation);
    await click(page, "button", "Plan a rotation");
    await see(page, "cross-signs the new root");
  };
  const before = await activeRoot();
  await open(page, "Rotation");
  await start("activate");
  await inspect(page, "plan");
  await confirm(page, "Start the rotation", "carrack ca rotate --pause-before=activate");
  await click(page, "link", "Roll back");
  await confirm(page, "Roll back the rotation", "No certificate has to be renewed");
  await see(page, "Abandoned");
  await start("activate");
  await confirm(page, "Start the rotation", "carrack ca rotate");
  await page.locator("[aria-current=step]", { hasText: "Activate" }).waitFor();
  await inspect(page, "rotation-paused");
  await click(page, "link", "Resume");
  await confirm(page, "Resume the rotation", "carrack ca resume");
  // The page is not reloaded from here on.
  await page.locator("[aria-current=step]", { hasText: "Remove the old root" }).waitFor();
  await page.getByRole("row", { name: /^dc1 .*\b([6-9]) of \1 Nothing$/ }).waitFor();
  assert.notEqual(await activeRoot(), before);
  await inspect(page, "rotation");
  await open(page, "Trust");
  assert.equal(await page.locator(".tree").count(), (await api("GET", "/v1/carrack/ca")).Roots.length);
  await page.getByRole("button", { name: "Copy the root ID" }).first().click();
  await until("the clipboard", async () => (await page.evaluate(() => navigator.clipboard.readText())) === (await activeRoot()));
  await inspect(page, "trust");
}

async function editIntentions(page) {
  assert.equal(await isAuthorized("search", "billing"), false);
  await open(page, "Intentions");
  await page.getByRole("link", { name: /search to billing: Deny.*denied/ }).click();
  await see(page, "search may not reach billing");
  await inspect(page, "explain");
  await click(page, "link", "Set an intention for this pair");
  await page.getByLabel("Description").fill(MARKUP);
  await inspect(page, "edit-intention");
  await click(page, "button", "Review");
  await confirm(page, "Save the intention", `carrack intention create search billing --allow --description='${MARKUP}'`);
  await until("authorize to allow", () => isAuthorized("search", "billing"));
  await see(page, MARKUP);
  await inspect(page, "intentions");
  await click(page, "link", "Edit search to billing");
  assert.equal(await page.getByLabel("Description").inputValue(), MARKUP);
  await click(page, "link", "Delete");
  await confirm(page, "Delete the intention", "carrack intention delete search billing");
  await until("authorize to deny", async () => !(await isAuthorized("search", "billing")));
}

async function findCertificate(page) {
  const serials = [];
  let next = 0;
  const client = async () => {
    while (next < CERTIFICATES) {
      const response = await fetch(`${setup.servers[next++ % 3].url}/v1/carrack/sign`, {
        method: "PUT", headers: { "X-Consul-Token": setup.token }, body: JSON.stringify({ Csr: setup.csr, Slot: `job-${next}` }),
      });
      const text = await response.text();
      // A busy machine may hit the rate limit or hold an election.
      if ([429, 500, 503].includes(response.status)) next--;
      else serials.push(JSON.parse(text).SerialNumber);
    }
  };
  await Promise.all(Array.from({ length: 24 }, client));
  const wanted = serials[1234];
  await open(page, "Certificates");
  const newest = await page.locator("tbody tr").first().getAttribute("id");
  await click(page, "link", "Older");
  await see(page, "Newest");
  assert.deepEqual([await page.locator("tbody tr").count(), await page.locator(`[id="${newest}"]`).count()], [50, 0]);
  await page.getByLabel("Node").fill("host-1");
  await click(page, "button", "Search");
  await page.waitForURL(/node=host-1/);
  // The agent holds its own certificate too.
  assert.equal(await page.getByRole("row").filter({ hasText: "In use" }).count(), SERVICES.length + 1);
  await inspect(page, "certificates");
  await open(page, "Certificates");
  await click(page, "link", "Not renewed automatically");
  await page.getByRole("textbox", { name: "Serial number" }).fill(wanted.slice(0, 17));
  await click(page, "button", "Search");
  await page.waitForURL(/serial=/);
  await click(page, "link", "batch");
  await see(page, wanted);
  await inspect(page, "certificate");
  await page.getByLabel("Reason").fill(MARKUP);
  await click(page, "button", "Review the revocation");
  await confirm(page, "Revoke the certificate", `carrack leaf revoke ${wanted}`);
  assert.equal((await api("GET", `/v1/carrack/revocation?serial=${wanted}`)).Revoked, true);
}

async function readAccessAndAudit(page) {
  await open(page, "Access");
  await see(page, MARKUP);
  await inspect(page, "access");
  for (const [tab, text] of [["Auth methods", "No auth methods yet"], ["Binding rules", "No binding rules yet"], ["Roles", "operators"]]) {
    await click(page, "link", tab);
    await see(page, text);
  }
  await click(page, "link", "on-call");
  await see(page, `operator = "read" # ${MARKUP}`);
  await inspect(page, "policy");
  await open(page, "Audit");
  const revocation = page.locator("details", { hasText: "certificate.revoke" });
  await revocation.locator("summary").click();
  // A live update keeps what the user has opened and typed.
  await page.getByLabel("Action").fill("policy");
  await api("PUT", "/v1/acl/policy", { Name: "created-meanwhile" });
  await see(page, "policy/created-meanwhile");
  await revocation.getByText(MARKUP).waitFor();
  await inspect(page, "audit");
  await click(page, "button", "Search");
  await page.waitForURL(/action=policy/);
  assert.equal(await page.locator("details").count(), 2);
}

async function watchFailures(page, errors) {
  await open(page, "Overview");
  await click(page, "link", "Halt issuing");
  await confirm(page, "Halt issuing", "carrack ca halt");
  await see(page, "Issuing has stopped in dc1");
  await click(page, "link", "Resume issuing");
  await confirm(page, "Resume issuing", "carrack ca unhalt");
  await open(page, "Overview");
  await see(page, "Issuing works in every datacenter");
  assert.ok(Number((await page.locator(".chart strong").first().innerText()).replace(",", "")) > CERTIFICATES);
  assert.notEqual(await page.locator(".chart strong").nth(1).innerText(), "0");
  await inspect(page, "overview");
  const [own, , other] = setup.servers;
  process.kill(other.pid, "SIGKILL");
  await page.locator(".servers .bad", { hasText: `${other.name} unreachable` }).waitFor();
  await see(page, "server_unreachable");
  await inspect(page, "overview-problem");
  assert.deepEqual(errors, []);
  // From here on, the browser itself logs each refused connection.
  process.kill(own.pid, "SIGKILL");
  await see(page, "This data is stale");
  await inspect(page, "overview-stale");
  assert.deepEqual(errors.filter((error) => !error.includes("net::ERR_")), []);
}

async function main() {
  await createMesh();
  await runSteps([`${base}/ui`], [signIn, followRotation, editIntentions, findCertificate, readAccessAndAudit, watchFailures]);
}

void main();
