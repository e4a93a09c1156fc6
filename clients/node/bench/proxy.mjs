// A worker that forwards connections to Redis, and delays each request by `delay[0]` milliseconds.
// It sleeps, since timers cannot wait less than a millisecond. So it suits one task at a time.

import { connect, createServer } from "node:net";
import { parentPort, workerData } from "node:worker_threads";

const { port, delay } = workerData;
const never = new Int32Array(new SharedArrayBuffer(4));

const proxy = createServer({ noDelay: true }, (client) => {
  const server = connect({ port, host: "127.0.0.1", noDelay: true });
  client.on("data", (request) => {
    Atomics.wait(never, 0, 0, delay[0]);
    server.write(request);
  });
  server.pipe(client);
  for (const end of [client, server]) end.on("error", () => {});
});
proxy.listen(0, "127.0.0.1", () => parentPort.postMessage(proxy.address().port));
