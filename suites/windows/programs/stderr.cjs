// Node.js opens `process.stderr` whenever a socket closes. Under Wine, that fails for a pipe of Linux.
const value = require("node:fs").createWriteStream("", { fd: 2 });
Object.defineProperty(process, "stderr", { value });
