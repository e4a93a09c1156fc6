// Names a test that hangs, and ends its process. The scripts of package.json load this module into
// each test file, because the `--test-timeout` of Node.js 20 applies to a file and names no test.
import fs from "node:fs";
import { afterEach, beforeEach } from "node:test";

const MINUTE = 60_000;

function timeoutFor(file) {
  if (/[\\/]test[\\/]long[\\/]/.test(file)) return 30 * MINUTE;
  // This single test waits for all scenarios. Their runner has its own timeout, which names one.
  if (file.endsWith("conformance.test.mjs")) return 9 * MINUTE;
  return 4 * MINUTE;
}

const timeout = timeoutFor(process.argv[1] ?? "");
const timers = new Map();

function reportHang(name) {
  fs.writeSync(process.stderr.fd, `the test "${name}" did not finish within ${timeout} ms\n`);
  process.exit(1);
}

beforeEach((test) => {
  timers.set(test, setTimeout(reportHang, timeout, test.name).unref());
});

afterEach((test) => {
  clearTimeout(timers.get(test));
});
