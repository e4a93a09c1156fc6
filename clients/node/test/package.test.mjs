// The packed files, as a user installs them outside the checkout.

import assert from "node:assert/strict";
import fs from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { build } from "esbuild";
import {
  install,
  installPacked,
  newFolder,
  pack,
  PACKAGE,
  PROGRAM,
  run,
  script,
} from "./support.mjs";

// A wrapper stands in for the binary, since a debug build takes long to compress.
const wrapper = script(`exec '${PROGRAM}' "$@"`);
const project = await installPacked(wrapper);
const BINARY_PACKAGE = `leasehold-lock-${process.platform}-${process.arch}`;
const USE = `connect("memory:").using("a", (lock) => typeof lock.token)
  .then(console.log, (error) => console.log(error.name, error.message));`;

function write(name, text) {
  fs.writeFileSync(join(project, name), text);
  return join(project, name);
}

/** Runs a file where the binary can come only from a package, or from `env`. */
const node = (file, env) =>
  run(process.execPath, [file], { cwd: "/", env: { PATH: newFolder(), ...env } });

test("require finds the binary in its platform package", async () => {
  const file = write("main.cjs", `const { connect } = require("leasehold-lock"); ${USE}`);

  assert.equal(await node(file), "bigint");
});

for (const [command, platforms] of [
  ["dist node", []],
  ["dist", ["linux-x86_64", "linux-aarch64", "windows-x86_64"]],
]) {
  test(`npm ci reinstalls the tarballs of xtask ${command}`, async () => {
    const offline = () => ["--offline", "--cache", newFolder()];
    const cwd = await install(...offline(), ...(await pack(wrapper, platforms)));
    const file = join(cwd, "main.cjs");
    fs.writeFileSync(file, `const { connect } = require("leasehold-lock"); ${USE}`);

    await run("npm", ["ci", "--prefix", cwd, "--no-audit", ...offline()], { cwd });

    assert.equal(await node(file), "bigint");
    const { packages } = JSON.parse(fs.readFileSync(join(cwd, "package-lock.json"), "utf8"));
    for (const name in packages["node_modules/leasehold-lock"].optionalDependencies) {
      assert(packages[`node_modules/${name}`], `the lock file lacks ${name}`);
    }
  });
}

test("import gives the same classes as require", async () => {
  const file = write(
    "main.mjs",
    `import assert from "node:assert"; import { createRequire } from "node:module";
    import * as imported from "leasehold-lock"; import { connect } from "leasehold-lock";
    const required = createRequire(import.meta.url)("leasehold-lock");
    for (const name of Object.keys(required)) assert.strictEqual(imported[name], required[name]);
    ${USE}`,
  );

  assert.equal(await node(file), "bigint");
});

test("the types work with nodenext in both module formats, and await using runs", async () => {
  const source = `
    import { connect, LostError, type Held, type LockInfo } from "leasehold-lock";
    async function main(): Promise<void> {
      await using locks = connect("memory:");
      {
        await using lock: Held = await locks.acquire("a", { signal: AbortSignal.timeout(60_000) });
        await using none = await locks.tryAcquire("a");
        // @ts-expect-error: tryAcquire may return null
        void (() => none.token);
        // @ts-expect-error: a token is no number
        void (lock.token satisfies number);
      }
      const all: LockInfo[] = await locks.list();
      const token: bigint = await locks.semaphore("b", 2).using(async (lock) => lock.token);
      await locks.pool("c", [0, 1]).using((lock) => lock.member satisfies string);
      console.log(all.length, typeof token, LostError.name);
    }
    void main();`;
  const files = [write("typed.mts", source), write("typed.cts", source)];
  const tsc = join(PACKAGE, "node_modules/typescript/bin/tsc");
  const options = "--strict --module nodenext --target es2022 --skipDefaultLibCheck".split(" ");

  await run(process.execPath, [tsc, ...options, ...files], { cwd: project });

  for (const file of ["typed.mjs", "typed.cjs"]) {
    assert.equal(await node(join(project, file)), "0 bigint LostError");
  }
});

for (const [format, extension] of [
  ["cjs", "cjs"],
  ["esm", "mjs"],
]) {
  test(`a ${format} bundle that left the binary behind names its package`, async () => {
    const entryPoints = [write("entry.mjs", `import { connect } from "leasehold-lock"; ${USE}`)];
    const folder = newFolder();
    const outfile = join(folder, `bundle.${extension}`);
    await build({ entryPoints, outfile, format, bundle: true, platform: "node" });

    assert.match(await node(outfile), RegExp(`^NoAgentError .* ${BINARY_PACKAGE},`));

    assert.equal(await node(outfile, { LEASEHOLD_PROGRAM: PROGRAM }), "bigint");
    const installed = join("node_modules", BINARY_PACKAGE);
    assert.equal(await node(outfile, { PATH: join(project, installed) }), "bigint");
    fs.cpSync(join(project, installed), join(folder, installed), { recursive: true });
    assert.equal(await node(outfile), "bigint");
  });
}

test("the packages have the workspace's version, licenses, and no dependency or script", () => {
  const cargo = fs.readFileSync(join(PACKAGE, "../../Cargo.toml"), "utf8");
  const [, version] = /^version = "(.+)"/m.exec(cargo);
  const [client, binary] = ["leasehold-lock", BINARY_PACKAGE].map((name) => {
    const folder = join(project, "node_modules", name);
    assert(fs.existsSync(join(folder, "LICENSE-MIT")));
    return JSON.parse(fs.readFileSync(join(folder, "package.json"), "utf8"));
  });

  for (const it of [client, binary]) {
    assert.equal(it.version, version);
    assert.equal(it.dependencies ?? it.scripts ?? it.private, undefined);
  }
  assert(!fs.existsSync(join(project, "node_modules/@opentelemetry")));
  assert.deepEqual(Object.values(client.optionalDependencies), Array(5).fill(version));
  assert.deepEqual([binary.os, binary.cpu], [[process.platform], [process.arch]]);
});
