// Bun, Deno, pm2 and the test runners, each installed from its own npm package.

import assert from "node:assert/strict";
import fs from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { connect } from "leasehold-lock";
import {
  install,
  newFolder,
  pack,
  PROGRAM,
  run,
  runConformance,
  script,
  startRedis,
  trackedAgents,
  until,
} from "../support.mjs";

// A wrapper stands in for the binary, since a debug build takes long to compress.
const tarballs = await pack(script(`exec '${PROGRAM}' "$@"`));
const { url } = await startRedis();
Object.assign(process.env, { DENO_NO_UPDATE_CHECK: "1", DO_NOT_TRACK: "1" });

function write(project, name, text) {
  fs.writeFileSync(join(project, name), text);
  return join(project, name);
}

const SCRIPT = `import { connect } from "leasehold-lock";
  const locks = connect("${url}");
  await locks.using("computed", { ttl: 6000 }, (lock) => {
    for (const end = Date.now() + 14_000; Date.now() < end; ) lock.check();
  });
  await locks.acquire("forgotten", { ttl: 3_600_000 });
  console.log("finished");`;

for (const { name, version, scope, binary, args } of [
  { name: "bun", version: "1.5.0", scope: "@oven", binary: "bin/bun", args: [] },
  {
    name: "deno",
    version: "2.9.10",
    scope: "@deno",
    binary: "deno",
    args: ["run", "--allow-all", "--v8-flags=--expose-gc"],
  },
]) {
  test(name, async (t) => {
    const cwd = await install(`${name}@${version}`, ...tarballs);
    const platforms = join(cwd, "node_modules", scope);
    const runtime = join(platforms, fs.readdirSync(platforms)[0], binary);

    await t.test("a script keeps its lock in a loop, and exits by itself", async () => {
      const env = { ...process.env, LEASEHOLD_PROGRAM: "" };
      const file = write(cwd, "main.mjs", SCRIPT);

      assert.equal(await run(runtime, [...args, file], { cwd, env, timeout: 120_000 }), "finished");

      await connect(url).using("forgotten", { timeout: 60_000 }, () => {});
    });

    await t.test("the client passes the conformance suite", async () => {
      const summary = await runConformance(["--jobs", "24"], [runtime, ...args]);

      assert.match(summary, /^\d{3,} passed, 0 failed/);
    });
  });
}

for (const mode of [[], ["--instances", "1"]]) {
  test(`a pm2 reload in ${mode.length ? "cluster" : "fork"} mode passes leadership on`, async (t) => {
    const cwd = await install("pm2@7", ...tarballs);
    // Without this file, the first start of pm2 looks for a newer version on the internet.
    const home = newFolder();
    write(home, "touch", "");
    const env = { ...process.env, PM2_HOME: home, PM2_DISABLE_VERSION_CHECK: "true" };
    const pm2 = (...args) => run(join(cwd, "node_modules/.bin/pm2"), args, { cwd, env });
    const name = `leader-${mode.length}`;
    const source = `process.on("SIGINT", () => {}); // pm2 then kills the process tree
      require("leasehold-lock").connect("${url}").election("${name}", { ttl: 3_600_000 })
        .lead(() => new Promise(() => {}));`;
    const leader = async () => (await connect(url).election(name).leader())?.pid;
    t.after(() => pm2("kill"));
    await pm2("start", write(cwd, "app.cjs", source), ...mode);
    const first = await until(leader);

    await pm2("reload", "app");

    await until(async () => ((await leader()) ?? first) !== first);
  });
}

/** The body of a user's test, which needs a timer of the client to finish. */
const SCENARIO = `
  const locks = connect("memory:");
  await locks.using("a", async () => {
    if (await connect("memory:", { label: "other" }).tryAcquire("a")) throw new Error("two holders");
  });
  const untilLost = ({ signal }) => new Promise((wake) => signal.addEventListener("abort", wake));
  const loss = await locks.using("b", { maxHold: 1000 }, untilLost).catch((error) => error);
  if (!(loss instanceof LostError)) throw new Error("no loss");
  const nowhere = connect("redis://127.0.0.1:1", { program: "/no/such/binary" });
  const failure = await nowhere.acquire("a").catch((error) => error);
  if (!(failure instanceof NoAgentError)) throw failure;`;

/** Returns a scenario that fakes timers before the import, and one that does so after it. */
function scenarios(fake, load) {
  const imports = `const { connect, LostError, NoAgentError } = ${load}("leasehold-lock");`;
  return [`${fake}; ${imports} ${SCENARIO}`, `${imports} ${fake}; ${SCENARIO}`];
}

test("Jest: fake timers hang no call, and all files share one agent", async () => {
  const cwd = await install("jest@30", ...tarballs);
  const { program, pids } = trackedAgents();
  const all = scenarios("jest.useFakeTimers()", "require");
  for (const [n, scenario] of [...all, ...all].entries()) {
    write(cwd, `${n}.test.js`, `test("locks", async () => { ${scenario} }, 60_000);`);
  }
  const env = { ...process.env, LEASEHOLD_PROGRAM: program };

  await run(join(cwd, "node_modules/.bin/jest"), ["--runInBand", "--no-cache"], { cwd, env });

  assert.equal(pids().length, 1);
});

test("Vitest: fake timers hang no call", async () => {
  const cwd = await install("vitest@5", ...tarballs);
  for (const [n, scenario] of scenarios("vi.useFakeTimers()", "await import").entries()) {
    const source = `import { test, vi } from "vitest"; test("locks", async () => { ${scenario} }, 60_000);`;
    write(cwd, `${n}.test.mjs`, source);
  }

  await run(join(cwd, "node_modules/.bin/vitest"), ["run"], { cwd });
});

test("sinon: fake timers hang no call", async () => {
  const cwd = await install("sinon@22", ...tarballs);

  for (const scenario of scenarios(`const clock = require("sinon").useFakeTimers()`, "require")) {
    const source = `(async () => { ${scenario}; clock.restore(); console.log("finished"); })();`;
    const file = write(cwd, "main.cjs", source);

    assert.equal(await run(process.execPath, [file], { cwd, timeout: 120_000 }), "finished");
  }
});
