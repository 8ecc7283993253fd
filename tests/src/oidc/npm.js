// Serves npm's `oidc-provider` with one client. npm.rs passes the setup as a JSON argument.
const setup = JSON.parse(process.argv[1]);

function findAccount(_context, name) {
  const claims = { sub: name, email: `${name}@example.com`, email_verified: true, groups: setup.groups[name] ?? [] };
  return { accountId: name, claims: () => claims };
}

// The development pages import a font from the internet, which a test's browser must not contact.
async function removeFontImport(context, next) {
  await next();
  if (typeof context.body === "string") {
    context.body = context.body.replace(/@import url\([^)]*\);/g, "");
  }
}

async function main() {
  const { Provider } = await import(require.resolve("oidc-provider", { paths: [setup.directory] }));

  const provider = new Provider(setup.issuer, {
    clients: [{ ...setup.client, grant_types: ["authorization_code", "urn:ietf:params:oauth:grant-type:device_code"] }],
    claims: { email: ["email", "email_verified"], groups: ["groups"] },
    features: { deviceFlow: { enabled: true } },
    pkce: { required: () => true },
    findAccount,
  });
  provider.use(removeFontImport);

  const { port } = new URL(setup.issuer);
  provider.listen(Number(port), "127.0.0.1");
}

main();
