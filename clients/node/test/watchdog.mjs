// Names a test or a file that hangs, and ends its process, which `--test-timeout` leaves running.
// The scripts of package.json load this module into each test file.
import fs from "node:fs";
import { afterEach, beforeEach } from "node:test";

const MINUTE = 60_000;

const isLong = (file) => /[\\/]test[\\/]long[\\/]/.test(file);

function timeoutFor(file) {
  if (isLong(file)) return 30 * MINUTE;
  // This single test waits for all scenarios. Their runner has its own timeout, which names one.
  if (file.endsWith("conformance.test.mjs")) return 9 * MINUTE;
  return 4 * MINUTE;
}

const file = process.argv[1] ?? "";
const timeout = timeoutFor(file);
const timers = new Map();

function reportHang(subject, limit) {
  fs.writeSync(process.stderr.fd, `${subject} did not finish within ${limit} ms\n`);
  process.exit(1);
}

// A file can also hang outside of its tests: in its setup, or on a handle that stays open.
const fileTimeout = (isLong(file) ? 60 : 10) * MINUTE;
setTimeout(reportHang, fileTimeout, `the file ${file}`, fileTimeout).unref();

beforeEach((test) => {
  timers.set(test, setTimeout(reportHang, timeout, `the test "${test.name}"`, timeout).unref());
});

afterEach((test) => {
  clearTimeout(timers.get(test));
});
