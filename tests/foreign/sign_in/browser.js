// Signs in at `oidc-provider` like a browser: follows redirects, keeps cookies and submits each page's form.
// The arguments are the first URL, the account and, in a device flow, the user code.
const [firstUrl, account, userCode] = process.argv.slice(1);

const PAGES_MAX = 20;
const typedValues = { login: account, password: "any", user_code: userCode };
const cookies = new Map();

async function load({ url, form }) {
  const headers = { accept: "text/html", cookie: [...cookies.values()].join("; ") };
  const response = await fetch(url, { method: form ? "POST" : "GET", body: form, headers, redirect: "manual" });

  for (const header of response.headers.getSetCookie()) {
    const [cookie] = header.split(";");
    cookies.set(cookie.split("=")[0], cookie);
  }
  return response;
}

function attribute(tag, name) {
  return tag.match(new RegExp(`\\s${name}="([^"]*)"`))?.[1];
}

// Returns the request that follows a response, or null on the last page.
async function nextRequest(response) {
  const page = await response.text();
  if (response.status >= 400) throw new Error(`${response.url} responded with ${response.status}: ${page}`);

  const location = response.headers.get("location");
  if (location) return { url: new URL(location, response.url) };

  const formTag = page.match(/<form[^>]*>/)?.[0];
  if (!formTag) return null;

  const form = new URLSearchParams();
  for (const [input] of page.matchAll(/<input[^>]*>/g)) {
    const name = attribute(input, "name");
    form.set(name, attribute(input, "value") ?? typedValues[name]);
  }
  return { url: new URL(attribute(formTag, "action"), response.url), form };
}

async function main() {
  let request = { url: firstUrl };
  for (let pages = 0; request; pages++) {
    if (pages === PAGES_MAX) throw new Error(`the sign-in is still at ${request.url} after ${PAGES_MAX} pages`);
    request = await nextRequest(await load(request));
  }
}

main();
