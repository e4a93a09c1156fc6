// Finds the `leasehold` binary in the package for this platform.

import { existsSync, readdirSync } from "node:fs";
import Module from "node:module";
import { extname, join, resolve } from "node:path";

const PACKAGE = `leasehold-lock-${process.platform}-${process.arch}`;
const BINARY = process.platform === "win32" ? "leasehold.exe" : "leasehold";

export function packagedBinary(): string | undefined {
  // Indirect, because bundlers rewrite `require.resolve` and direct calls of `createRequire`.
  const createRequire = Module.createRequire.bind(Module);
  // A bundle in ESM format has no `__filename`, and Turbopack makes one up.
  for (const origin of [typeof __filename === "string" ? __filename : "", process.argv[1]]) {
    if (!origin) continue;
    const resolver = createRequire(resolve(origin));
    try {
      return resolver.resolve(`${PACKAGE}/${BINARY}`);
    } catch {
      const stored = resolver.resolve.paths(PACKAGE)?.flatMap(inPnpmStore)[0];
      if (stored) return stored;
    }
  }
  return undefined;
}

/** With pnpm, only this package's own directory has a link to the binary, and a bundle is elsewhere. */
function inPnpmStore(modules: string): string[] {
  try {
    return readdirSync(join(modules, ".pnpm"))
      .filter((name) => name.startsWith(`${PACKAGE}@`))
      .map((name) => join(modules, ".pnpm", name, "node_modules", PACKAGE, BINARY))
      .filter((path) => existsSync(path));
  } catch {
    return [];
  }
}

/**
 * Returns where npm and pnpm put the binary, for a project and for a package in a monorepo.
 *
 * The file tracers of Next.js evaluate these expressions, and copy the files that they name. Each
 * tracer understands only its own form, and neither follows a loop.
 */
function tracedPaths(): string[] {
  const cwd = process.cwd();
  return [
    // For Turbopack: beside this package.
    typeof __dirname === "string" ? join(__dirname, `../../${PACKAGE}/${BINARY}`) : "",
    // For webpack: from the project, since the tracer sees only the bundle. It confuses minified
    // variables and gives up at a condition, so the parts that vary come from `process`.
    `${cwd}/node_modules/leasehold-lock-${process.platform}-${process.arch}/leasehold${extname(process.execPath)}`,
    `${cwd}/node_modules/.pnpm/node_modules/leasehold-lock-${process.platform}-${process.arch}/leasehold${extname(process.execPath)}`,
    `${cwd}/../../node_modules/leasehold-lock-${process.platform}-${process.arch}/leasehold${extname(process.execPath)}`,
    `${cwd}/../../node_modules/.pnpm/node_modules/leasehold-lock-${process.platform}-${process.arch}/leasehold${extname(process.execPath)}`,
  ];
}

export function howToInstall(): string {
  if (!/-((linux|darwin)-(x64|arm64)|win32-x64)$/.test(PACKAGE)) {
    return `there is no leasehold binary for ${process.platform} on ${process.arch}`;
  }
  // The path is only suggested and never executed, since the working directory may belong to
  // another user.
  const nearby = tracedPaths().find((path) => existsSync(path));
  return (
    `the leasehold binary is missing: it is in the package ${PACKAGE}, which a bundler or ` +
    "--omit=optional may have left out; install that package beside your program, " +
    `or set LEASEHOLD_PROGRAM to ${nearby ?? "the path of the binary"}, ` +
    "as `leasehold entrypoint` does in a container"
  );
}

/** Describes an error in starting a binary that was named or found. */
export function describeSpawnError(error: string): string {
  const message = `the agent cannot be started: ${error}`;
  if (error.includes("EACCES")) {
    return (
      `${message}; the binary is not executable: run \`chmod +x\` on it, ` +
      "move it off a noexec mount, or name another binary in LEASEHOLD_PROGRAM"
    );
  }
  if (error.includes("ENOENT")) {
    return `${message}; install the binary there, or correct LEASEHOLD_PROGRAM or the option \`program\``;
  }
  return message;
}
