// Servers, agents and child processes for the tests.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { randomInt } from "node:crypto";
import { createSocket } from "node:dgram";
import { once } from "node:events";
import fs from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";

export const PACKAGE = fileURLToPath(new URL("..", import.meta.url));

assert(process.env.LEASEHOLD_PROGRAM, "set LEASEHOLD_PROGRAM to the path of the leasehold binary");
export const PROGRAM = resolve(process.env.INIT_CWD ?? ".", process.env.LEASEHOLD_PROGRAM);
process.env.LEASEHOLD_PROGRAM = PROGRAM;
for (const name of ["AGENT", "FALLBACK", "URL", "URL_FILE"])
  delete process.env[`LEASEHOLD_${name}`];

const root = fs.mkdtempSync(join(tmpdir(), "leasehold-"));
const children = new Set();
process.on("exit", () => {
  for (const child of children) child.kill("SIGKILL");
  fs.rmSync(root, { recursive: true, force: true, maxRetries: 3 });
});

export const newFolder = () => fs.mkdtempSync(join(root, "t"));

/** Starts a process, which is killed when this one exits. */
export function start(command, args, options) {
  const child = spawn(command, args, options);
  children.add(child);
  return child.on("exit", () => children.delete(child));
}

/** Waits until `condition` returns a truthy value, and returns it. */
export async function until(condition) {
  for (const end = performance.now() + 60_000; performance.now() < end; await sleep(25)) {
    const value = await condition();
    if (value) return value;
  }
  assert.fail(`not true within a minute: ${condition}`);
}

export const queued = (locks, name, count = 1) =>
  until(async () => (await locks.inspect(name)).waiters.length >= count);

export async function lossOf({ signal }) {
  await until(() => signal.aborted);
  return signal.reason;
}

const MAX_RESERVED_PORTS = 200;
const reservations = [];

/**
 * Returns a loopback port that is free, and that no other test will take.
 *
 * The port lies below the ephemeral range. A UDP socket with the same number reserves it, even while
 * its server is stopped. The tests in all languages follow this convention: see `free_port` in
 * `crates/leasehold-testkit`.
 */
export async function freePort() {
  let port;
  do port = randomInt(12_000, 32_000);
  while (!(await reserve(port)));

  if (reservations.length > MAX_RESERVED_PORTS) reservations.shift().close();
  return port;
}

async function reserve(port) {
  const reservation = createSocket("udp4").unref();
  try {
    await once(reservation.bind(port, "127.0.0.1"), "listening");
    const probe = createServer().listen(port, "127.0.0.1");
    await once(probe, "listening");
    await once(probe.close(), "close");
  } catch (error) {
    reservation.close();
    if (error.code === "EADDRINUSE") return false;
    throw error;
  }

  reservations.push(reservation);
  return true;
}

/** Returns a Redis server on a free port. */
export async function startRedis() {
  const port = await freePort();
  const folder = newFolder();

  // Redis opens its Unix socket after its port, so the socket shows that the port is its own.
  const ready = join(folder, "ready");
  const args = ["--port", port, "--bind", "127.0.0.1", "--unixsocket", ready, "--save", ""];
  const server = start("redis-server", args, { cwd: folder, stdio: "ignore" });
  server.unref();

  await until(() => server.exitCode !== null || fs.existsSync(ready));
  if (server.exitCode !== null) throw new Error("server did not start: redis-server");
  return { port, url: `redis://127.0.0.1:${port}`, server };
}

/** Returns a client once it has reached its store. A non-blocking acquire allows only 2 s for that. */
export async function connected(locks) {
  await locks.using("connected", { timeout: 60_000 }, () => {});
  return locks;
}

/** Writes a shell script, and returns its path. */
export function script(text) {
  const path = join(newFolder(), "leasehold");
  fs.writeFileSync(path, `#!/bin/sh\n${text}\n`, { mode: 0o755 });
  return path;
}

/**
 * Returns a `program` for `connect`, and the process ids of the agents that it has started. The id
 * is `undefined` for an agent that `pids` has never seen running.
 */
export function trackedAgents() {
  const program = script(`echo $$ >> "$0.pids"; TRACKED="$0 $$" exec '${PROGRAM}' "$@"`);
  fs.writeFileSync(`${program}.pids`, "");
  const found = [];
  const pids = () => {
    const starts = fs.readFileSync(`${program}.pids`, "utf8").split("\n").slice(0, -1);
    return starts.map((start, n) => (found[n] ??= findAgent(`TRACKED=${program} ${start}`)));
  };
  return { program, pids };
}

/** A detached agent is no child of the process that started it, but has its environment. */
function findAgent(variable) {
  const words = (pid, file) => fs.readFileSync(`/proc/${pid}/${file}`, "utf8").split("\0");
  const isAgent = (pid) => {
    try {
      const command = words(pid, "cmdline");
      const serves = command[1] === "agent" && !command.includes("--detach");
      return serves && words(pid, "environ").includes(variable);
    } catch {
      return false;
    }
  };
  return fs.readdirSync("/proc").map(Number).filter(Boolean).find(isAgent);
}

export function isRunning(pid) {
  try {
    return !/\) [ZX] /.test(fs.readFileSync(`/proc/${pid}/stat`, "utf8"));
  } catch {
    return false;
  }
}

/** Stops a process, and waits for all its threads. */
export async function freeze(pid) {
  process.kill(pid, "SIGSTOP");
  const isStopped = (id) => /\) T /.test(fs.readFileSync(`/proc/${pid}/task/${id}/stat`, "utf8"));
  await until(() => fs.readdirSync(`/proc/${pid}/task`).every(isStopped));
}

/** Serves a scripted agent. `answer` returns the fields of an answer, or nothing for silence. */
export async function fakeAgent(answer) {
  const path = join(newFolder(), "agent");
  const server = createServer((socket) => {
    socket.unref().on("error", () => {});
    createInterface({ input: socket })
      .on("error", () => {})
      .on("line", (line) => {
        const request = JSON.parse(line);
        const fields = answer(request, socket);
        if (fields) socket.write(`${JSON.stringify({ id: request.id, ...fields })}\n`);
      });
  });
  await once(server.listen(path).unref(), "listening");
  return path;
}

/** Runs a command until it exits by itself. Returns its output, and fails unless its code is 0. */
export async function run(command, args, options) {
  const child = start(command, args, { cwd: PACKAGE, timeout: 600_000, ...options });
  let output = "";
  let errors = "";
  child.stdout.setEncoding("utf8").on("data", (text) => (output += text));
  child.stderr.setEncoding("utf8").on("data", (text) => (errors += text));
  const [code, signal] = await once(child, "close");
  assert.equal(code, 0, `${command} exited with ${code ?? signal}:\n${output}${errors}`);
  return output.trim();
}

export const runModule = (source, options) =>
  run(process.execPath, ["--input-type=module", "--eval", source], options);

/** Runs `main(leasehold, ...args)` in a new process, where it can also use `assert`. */
export const runAlone = (main, ...args) =>
  runModule(
    `import assert from "node:assert/strict"; import * as leasehold from "leasehold-lock";
    await (${main})(leasehold, ...${JSON.stringify(args)});`,
    { timeout: 120_000 },
  );

/** Runs the client conformance suite, and returns its summary. */
export async function runConformance(options = [], runtime = [process.execPath]) {
  const driver = [...runtime, "test/driver.mjs"];
  const report = await run("python3", ["../check.py", ...options, "--driver", "--", ...driver]);
  const skipped = new Set(report.match(/(?<=skipped: ).*/g));
  assert.deepEqual([...skipped].sort(), [
    "the driver cannot do fork",
    "the driver cannot do silence",
  ]);
  return report.split("\n").at(-1);
}

const RELEASE_PLATFORMS = [
  "linux-x86_64",
  "linux-aarch64",
  "macos-x86_64",
  "macos-aarch64",
  "windows-x86_64",
];

/**
 * Packs the package with `binary` for this machine, and with a stub for each of `platforms`.
 * Returns the paths of the two tarballs that this machine installs, the client's first.
 */
export async function pack(binary, platforms = RELEASE_PLATFORMS) {
  const packed = newFolder();
  const os = process.platform === "darwin" ? "macos" : "linux";
  const own = `${os}-${process.arch === "arm64" ? "aarch64" : "x86_64"}`;
  const stubs = platforms.filter((name) => name !== own).map((name) => `${name}=${script("")}`);
  await run(process.execPath, ["scripts/pack.mjs", packed, `${own}=${binary}`, ...stubs]);

  const installed = RegExp(`^leasehold-lock-(${process.platform}-${process.arch}-)?\\d`);
  const names = fs.readdirSync(packed).filter((name) => installed.test(name));
  return names.map((name) => join(packed, name));
}

/** Installs packages in a new project outside the checkout, and returns its folder. */
export async function install(...args) {
  const project = newFolder();
  fs.writeFileSync(join(project, "package.json"), "{}");
  const options = ["--prefix", project, "--ignore-scripts", "--no-audit", "--no-fund"];
  await run("npm", ["install", ...options, ...args], { cwd: project });
  return project;
}

export const installPacked = async (binary) =>
  install("--offline", "--cache", newFolder(), ...(await pack(binary)));
