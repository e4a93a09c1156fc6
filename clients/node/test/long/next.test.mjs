// A standalone build of Next.js, run where nothing else is installed.

import assert from "node:assert/strict";
import { once } from "node:events";
import fs from "node:fs";
import { dirname, join } from "node:path";
import { test } from "node:test";
import {
  freePort,
  install,
  newFolder,
  pack,
  PROGRAM,
  run,
  script,
  start,
  until,
} from "../support.mjs";

// A wrapper stands in for the binary, since a debug build takes long to compress.
const tarballs = await pack(script(`exec '${PROGRAM}' "$@"`));
const REACT = ["react@19", "react-dom@19"];

const ROUTE = `import { connect } from "leasehold-lock";
  export const dynamic = "force-dynamic";
  export const GET = async () =>
    new Response(await connect("memory:").using("job", () => "locked").catch(String));`;

function write(path, text) {
  fs.mkdirSync(dirname(path), { recursive: true });
  fs.writeFileSync(path, text);
}

/** Builds the application in `root/app`, deploys it elsewhere, and returns its answer. */
async function deploy(root, app, next) {
  const cwd = join(root, app);
  const config = { output: "standalone", outputFileTracingRoot: root };
  write(join(cwd, "next.config.js"), `module.exports = ${JSON.stringify(config)};`);
  write(join(cwd, "app/job/route.js"), ROUTE);
  const log = await run(next, ["build"], {
    cwd,
    env: { ...process.env, NEXT_TELEMETRY_DISABLED: 1 },
  });
  assert.doesNotMatch(log, /warning/i);
  const deployed = newFolder();
  fs.cpSync(join(cwd, ".next/standalone"), deployed, { recursive: true, verbatimSymlinks: true });
  fs.rmSync(root, { recursive: true });

  const env = { PATH: newFolder(), PORT: await freePort(), HOSTNAME: "127.0.0.1" };
  const server = start(process.execPath, [join(deployed, app, "server.js")], {
    env,
    stdio: "ignore",
  });
  try {
    return await (
      await until(() => fetch(`http://127.0.0.1:${env.PORT}/job`).catch(() => null))
    ).text();
  } finally {
    server.kill("SIGKILL");
    await once(server, "exit");
  }
}

for (const [version, bundler] of [
  ["15.5.31", "webpack"],
  ["16.5.3", "Turbopack"],
]) {
  test(`Next.js ${version} with ${bundler} and npm takes the binary along`, async () => {
    const root = await install(`next@${version}`, ...REACT, ...tarballs);

    assert.equal(await deploy(root, ".", join(root, "node_modules/.bin/next")), "locked");
  });

  test(`Next.js ${version} with ${bundler} takes the binary along from a pnpm monorepo`, async () => {
    const pnpm = join(await install("pnpm@12"), "node_modules/.bin/pnpm");
    const [root, app] = [newFolder(), "apps/web"];
    const [client, binary] = tarballs;
    const binaryPackage = `leasehold-lock-${process.platform}-${process.arch}`;
    const workspace = {
      packages: [app],
      overrides: { [binaryPackage]: `file:${binary}` },
      // pnpm fails if the registry lacks an optional package, even one for another platform.
      ignoredOptionalDependencies: ["leasehold-lock-*", `!${binaryPackage}`],
    };
    write(join(root, "package.json"), "{}");
    write(join(root, "pnpm-workspace.yaml"), JSON.stringify(workspace));
    write(join(root, app, "package.json"), "{}");
    const add = ["add", "--ignore-scripts", `next@${version}`, ...REACT, client];
    await run(pnpm, add, { cwd: join(root, app) });

    assert.equal(await deploy(root, app, join(root, app, "node_modules/.bin/next")), "locked");
  });
}
