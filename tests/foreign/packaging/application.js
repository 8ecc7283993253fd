// The applications of the transparent mTLS tests, and their load. None of them knows about the mesh.
//
//   application.js serve KIND:PORT...       KIND is http, https, grpc, greeting, primary or replica
//   application.js load KIND:HOST:PORT...   prints one line for each request
//   application.js request KIND:HOST:PORT   prints one response
'use strict';

const dns = require('node:dns/promises');
const fs = require('node:fs');
const http = require('node:http');
const http2 = require('node:http2');
const https = require('node:https');
const net = require('node:net');
const { setTimeout: sleep } = require('node:timers/promises');

// A packet capture finds this text in every request and response that is not encrypted.
const MARKER = 'plaintext-marker';
const NAME = process.env.HOSTNAME;
const TIMEOUT_MS = 15000;

// The test creates this file in the pod's directory.
const isHealthy = () => !fs.existsSync('unhealthy');

function respond(request, response) {
  response.statusCode = request.url === '/ready' && !isHealthy() ? 503 : 200;
  response.end(`${NAME} ${MARKER} ${request.headers['x-forwarded-client-cert'] ?? ''}`);
}

function respondToCall(stream, headers) {
  const status = Buffer.from([0, 0, 0, 0, 2, 8, isHealthy() ? 1 : 2]);
  stream.on('error', () => {}).resume();
  stream.respond({ 'content-type': 'application/grpc' }, { waitForTrailers: true });
  stream.on('wantTrailers', () => stream.sendTrailers({ 'grpc-status': '0' }));
  stream.end(headers[':path'].endsWith('/Check') ? status : `${NAME} ${MARKER}`);
}

const tcpServer = (serve) => net.createServer((socket) => serve(socket.on('error', () => {})));

const SERVERS = {
  http: () => http.createServer(respond),
  https: () => https.createServer({ key: process.env.TLS_PEM, cert: process.env.TLS_PEM }, respond),
  grpc: () => http2.createServer().on('stream', respondToCall),
  // Like MySQL, it sends first.
  greeting: () => tcpServer((socket) => socket.on('data', (data) => socket.write(data)).write(`${NAME} `)),
  primary: () => tcpServer((socket) => socket.on('data', (data) => socket.write(`${NAME} ${data}`))),
  replica: () => tcpServer((socket) => socket.on('data', (data) => socket.write(`${data}`.startsWith('write') ? 'read-only\n' : `${NAME} ${data}`))),
};

function get(client, host, port) {
  return new Promise((resolve, reject) => {
    const options = { host, port, path: `/${MARKER}`, agent: false, rejectUnauthorized: false };
    client.get(options, (response) => response.toArray().then((chunks) => resolve(chunks.join('')), reject)).on('error', reject);
  });
}

function call(host, port) {
  return new Promise((resolve, reject) => {
    const session = http2.connect(`http://${net.isIPv6(host) ? `[${host}]` : host}:${port}`).on('error', reject);
    const stream = session.request({ ':method': 'POST', ':path': `/test.Echo/${MARKER}`, 'content-type': 'application/grpc' });
    stream.end(MARKER).toArray().then((chunks) => resolve(chunks.join('')), reject).finally(() => session.close());
  });
}

function exchange(host, port, line, waitsForGreeting) {
  return new Promise((resolve, reject) => {
    const socket = net.connect(port, host).on('error', reject).on('close', () => reject(new Error('closed')));
    socket.once(waitsForGreeting ? 'data' : 'connect', () => socket.write(line));

    let received = '';
    socket.on('data', (data) => {
      received += data;
      if (received.endsWith('\n')) {
        resolve(received.trim());
        socket.end();
      }
    });
  });
}

const CLIENTS = {
  http: (host, port) => get(http, host, port),
  https: (host, port) => get(https, host, port),
  grpc: call,
  greeting: (host, port) => exchange(host, port, `${MARKER}\n`, true),
  write: (host, port) => exchange(host, port, `write ${MARKER}\n`, false),
  read: (host, port) => exchange(host, port, `read ${MARKER}\n`, false),
};

async function request(kind, address, port) {
  const timeout = sleep(TIMEOUT_MS, null, { ref: false }).then(() => Promise.reject(new Error('timeout')));
  try {
    const response = await Promise.race([CLIENTS[kind](address, port), timeout]);
    return `${response.includes(MARKER) ? 'ok' : 'failed'} ${response}`;
  } catch (error) {
    return `failed ${error.message}`;
  }
}

// Opens a new connection for each request, and alternates between the IP families.
async function load(kind, host, port) {
  for (let count = 0; ; count++) {
    const family = count % 2 ? 6 : 4;
    const addresses = net.isIP(host) ? [host] : await dns.resolve(host, family === 6 ? 'AAAA' : 'A').catch(() => []);
    const result = addresses.length ? await request(kind, addresses[(count >> 1) % addresses.length], port) : 'failed no address';

    console.log(`${result} ${host}:${port} IPv${family} ${new Date().toISOString()}`);
    await sleep(400);
  }
}

const [mode, ...targets] = process.argv.slice(2);
for (const target of targets) {
  const [kind, ...rest] = target.split(':');
  const port = Number(rest.pop());
  const host = rest.join(':');

  if (mode === 'serve') SERVERS[kind]().listen(port);
  if (mode === 'load') load(kind, host, port);
  if (mode === 'request') request(kind, host, port).then((result) => process.stdout.write(result, () => process.exit()));
}

// A server keeps serving until kube-proxy has removed it, as it must without a mesh too.
if (mode === 'serve') process.on('SIGTERM', () => sleep(4000).then(() => process.exit()));
