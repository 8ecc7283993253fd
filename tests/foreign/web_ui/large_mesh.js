// Fills the namespace `shop` with 1,000 services, each with a certificate and an intention. Some also have an instance,
// credentials or a revocation, enough for more than one page of each list.
const { api, idempotentApi, setup } = require("./browser.js");

const SERVICE_COUNT = 1000;
const DETAILED_SERVICE_COUNT = 60;
const CONCURRENT_CLIENTS = 8;
const AREAS = ["cart", "catalog", "inventory", "orders", "recommendations-feature-store"];

const issue = (service, base) => idempotentApi("GET", `/v1/agent/connect/ca/leaf/${service}?ns=shop`, undefined, base);
const register = (instance) => idempotentApi("PUT", "/v1/agent/service/register?ns=shop", instance, setup.agent);

function setIntention(source, destination, intention) {
  return idempotentApi("PUT", `/v1/connect/intentions/exact?ns=shop&source=${source}&destination=${destination}`, intention);
}

async function createService(number) {
  const name = `${AREAS[number % AREAS.length]}-${number}`;
  const leaf = await issue(name);
  await setIntention(name, "billing", { Action: "allow" });
  if (number >= DETAILED_SERVICE_COUNT) return;

  await register({ Name: name, Port: 20_000 + number, Connect: { Native: true } });
  await api("PUT", "/v1/acl/token?ns=shop", { Description: `Deployment of ${name}`, ServiceIdentities: [{ ServiceName: name }] });
  await api("PUT", "/v1/carrack/acme/credential", { Service: `shop/${name}`, Description: "Caddy" });
  await api("PUT", "/v1/carrack/revocation", { SerialNumber: leaf.SerialNumber, Reason: "The host was decommissioned" });
}

/** Creates `billing` and `checkout`, which may not call it. Returns the certificate of `checkout`. */
async function createDeniedPair() {
  await idempotentApi("PUT", "/v1/carrack/service-names", { Service: "shop/billing", Add: ["billing.shop.example"] });
  await setIntention("*", "billing", { Action: "deny", Description: "Only listed services reach billing" });
  await setIntention("billing", "orders-3", { Action: "allow" });

  for (const [number, Status] of ["passing", "passing", "critical"].entries()) {
    await register({ ID: `billing-${number}`, Name: "billing", Port: 21_000 + number, Connect: { Native: true }, Check: { TTL: "1h", Status } });
  }

  await issue("billing", setup.agent);
  return issue("checkout", setup.agent);
}

/** Creates all services except those of `createDeniedPair`. */
async function createOtherServices() {
  const numbers = Array(SERVICE_COUNT - 2).keys();
  const client = async () => {
    for (const number of numbers) await createService(number);
  };
  await Promise.all(Array.from({ length: CONCURRENT_CLIENTS }, client));
}

module.exports = { createDeniedPair, createOtherServices };
