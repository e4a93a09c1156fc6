// Finds the `leasehold` binary in the package for this platform.

import { existsSync } from "node:fs";
import Module from "node:module";
import { resolve } from "node:path";

const PLATFORM = `${process.platform}-${process.arch}`;
const PACKAGE = `leasehold-lock-${PLATFORM}`;
// With a conditional expression here, the file tracer for webpack gives up on `tracedPaths`.
const EXTENSION = ".exe".repeat(Number(process.platform === "win32"));
const BINARY = `leasehold${EXTENSION}`;

export function packagedBinary(): string | undefined {
  // Indirect, because bundlers rewrite `require.resolve` and direct calls of `createRequire`.
  const createRequire = Module.createRequire.bind(Module);
  // A bundle in ESM format has no `__filename`, and Turbopack makes one up.
  for (const origin of [typeof __filename === "string" ? __filename : "", process.argv[1]]) {
    // With pnpm, a bundle is outside the directory that has this package's dependencies.
    for (const folder of [PACKAGE, `.pnpm/node_modules/${PACKAGE}`]) {
      try {
        if (origin) return createRequire(resolve(origin)).resolve(`${folder}/${BINARY}`);
      } catch {
        // It may be in the next place.
      }
    }
  }
  return undefined;
}

/**
 * Returns where npm and pnpm put the binary, for a project and for a package in a monorepo.
 *
 * The file tracers of Next.js evaluate these expressions, and copy the files that they name. The one
 * for webpack needs the variable `cwd` in each, and the one of Turbopack needs the call of `resolve`.
 */
function tracedPaths(): string[] {
  const cwd = process.cwd();
  return [
    resolve(`${cwd}/node_modules/leasehold-lock-${PLATFORM}/leasehold${EXTENSION}`),
    resolve(
      `${cwd}/node_modules/.pnpm/node_modules/leasehold-lock-${PLATFORM}/leasehold${EXTENSION}`,
    ),
    resolve(`${cwd}/../../node_modules/leasehold-lock-${PLATFORM}/leasehold${EXTENSION}`),
    resolve(
      `${cwd}/../../node_modules/.pnpm/node_modules/leasehold-lock-${PLATFORM}/leasehold${EXTENSION}`,
    ),
  ];
}

export function howToInstall(): string {
  if (!/-((linux|darwin)-(x64|arm64)|win32-x64)$/.test(PACKAGE)) {
    return `there is no leasehold binary for ${process.platform} on ${process.arch}`;
  }
  // It is only named: the working directory may belong to someone else.
  const nearby = tracedPaths().find((path) => existsSync(path));
  return (
    `the leasehold binary is missing: it is in the package ${PACKAGE}, which a bundler or ` +
    "--omit=optional may have left out; install that package beside your program, " +
    `or set LEASEHOLD_PROGRAM to ${nearby ?? "the path of the binary"}`
  );
}
