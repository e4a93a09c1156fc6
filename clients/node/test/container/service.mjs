// The Node.js program of the container tests. suites/languages/containers describes it.

import { once } from "node:events";
import { connect } from "leasehold-lock";

await connect().using(process.argv[2], async () => {
  console.log("held");
  await once(process.stdin, "data");

  await new Promise(() => {
    setImmediate(() => {
      throw new Error("crash");
    });
  });
});
