// An application on Node.js. Unless a route below applies, it responds with the path that the URL class reads.
// Usage: node server.js PORT NAME
const crypto = require("node:crypto");
const http = require("node:http");

const [port, name] = process.argv.slice(2);
// RFC 6455 section 1.3.
const WEBSOCKET_GUID = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
const received = [];

const routes = {
  "/received": (request, response) => response.end(JSON.stringify(received.splice(0))),
  "/name": (request, response) => setTimeout(() => response.end(name), 20),
  "/public/events": (request, response) => {
    response.writeHead(200, { "content-type": "text/event-stream" });
    response.write("data: first\n\n");
  },
  "/public/upload": async (request, response) => {
    let length = 0;
    for await (const chunk of request) length += chunk.length;
    response.end(String(length));
  },
};

function record(request, response) {
  const path = URL.canParse(request.url, "http://web") ? new URL(request.url, "http://web").pathname : "";
  received.push({ method: request.method, target: request.url, path, headers: request.rawHeaders });
  response.end(path);
}

// Echoes one short text frame.
function acceptWebSocket(request, socket) {
  const accept = crypto.createHash("sha1").update(request.headers["sec-websocket-key"] + WEBSOCKET_GUID).digest("base64");
  socket.write(`HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Accept: ${accept}\r\n\r\n`);

  socket.on("error", () => socket.destroy());
  socket.once("data", (frame) => {
    const text = frame.subarray(6).map((byte, index) => byte ^ frame[2 + (index % 4)]);
    socket.write(Buffer.concat([Buffer.from([0x81, text.length]), text]));
  });
}

const server = http.createServer((request, response) => (routes[request.url] ?? record)(request, response));
server.on("upgrade", acceptWebSocket);
server.keepAliveTimeout = 0;
server.listen(Number(port), "127.0.0.1");
