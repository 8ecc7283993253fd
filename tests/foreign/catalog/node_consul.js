// Registers services with an agent through the npm package `consul`, and watches their health.
"use strict";

const assert = require("node:assert/strict");
const { on, once } = require("node:events");
const http = require("node:http");
const Consul = require("consul");

const TIMEOUT_MILLISECONDS = 120_000;

const [port, token] = process.argv.slice(1);
const client = new Consul({ host: "127.0.0.1", port, defaults: { token } });

// Watches `web` until exactly the expected instances pass their checks.
async function waitForPassing(...expected) {
  const watch = client.watch({ method: client.health.service, options: { service: "web", passing: true } });

  for await (const [entries] of on(watch, "change", { signal: AbortSignal.timeout(TIMEOUT_MILLISECONDS) })) {
    const ids = entries.map((entry) => entry.Service.ID).sort();
    if (ids.join() === expected.join()) break;
  }
  watch.end();
}

async function register(applicationPort) {
  const check = { http: `http://127.0.0.1:${applicationPort}/health`, interval: "1s", timeout: "1s" };
  await client.agent.service.register({ name: "web", id: "web-1", port: applicationPort, tags: ["v1"], check });
  await client.agent.service.register({ name: "web", id: "web-2", port: 8080, check: { ttl: "1h", notes: "heartbeat" } });

  assert.deepEqual(Object.keys(await client.agent.service.list()).sort(), ["web-1", "web-2"]);
  assert.equal((await client.agent.check.list())["service:web-2"].Status, "critical");

  // The package percent-encodes the colon.
  await client.agent.check.pass("service:web-2");
  await waitForPassing("web-1", "web-2");
}

async function readCatalog() {
  assert.deepEqual((await client.catalog.service.list()).web, ["v1"]);
  assert.ok((await client.catalog.node.list()).some((node) => node.Node === "n1"));
  assert.equal((await client.catalog.node.services("n1")).Services["web-2"].Port, 8080);

  const tagged = await client.catalog.service.nodes({ service: "web", tag: "v1" });
  assert.deepEqual(tagged.map((instance) => instance.ServiceID), ["web-1"]);

  const checks = await client.health.checks("web");
  assert.deepEqual(checks.map((check) => check.Type).sort(), ["http", "ttl"]);
}

async function executeQuery() {
  // The package would move a token from `defaults` into the query's definition.
  const author = new Consul({ host: "127.0.0.1", port, headers: { "x-consul-token": token } });
  const { ID } = await author.query.create("web");
  await author.query.update({ query: ID, name: "nearest", service: { service: "web", onlypassing: true } });
  assert.equal((await client.query.get(ID)).Service.OnlyPassing, true);

  const { Nodes } = await client.query.execute("nearest");
  assert.ok(Nodes.some((entry) => entry.Service.ID === "web-2"));

  await client.query.destroy(ID);
  assert.deepEqual(await client.query.list(), []);
}

async function main() {
  let status = 200;
  const application = http.createServer((_, response) => response.writeHead(status, { connection: "close" }).end());
  await once(application.listen(0, "127.0.0.1"), "listening");

  await register(application.address().port);
  await readCatalog();
  await executeQuery();

  status = 503;
  await client.agent.service.maintenance({ id: "web-2", enable: true });
  await waitForPassing();

  await client.agent.service.deregister("web-1");
  assert.deepEqual(Object.keys(await client.agent.service.list()), ["web-2"]);
  application.close();
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
