// Compares acquire-and-release cycles with redlock on one local Redis server.
//
// usage: LEASEHOLD_PROGRAM=BINARY npm run bench [-- --rounds 5 --seconds 1.5]

import { once } from "node:events";
import { parseArgs } from "node:util";
import { Worker } from "node:worker_threads";
import Redis from "ioredis";
import { connect } from "leasehold-lock";
import Redlock from "redlock";
import { startRedis } from "../test/support.mjs";

const ROUND_TRIP = 0.5;

const WORKLOADS = [
  { title: "1 task, loopback", tasks: 1, names: 1, target: 0.5 },
  { title: `1 task, ${ROUND_TRIP} ms round trip`, tasks: 1, names: 1, target: 0.8, isFar: true },
  { title: "64 tasks, own locks", tasks: 64, names: 64, target: 1.2 },
  { title: "16 tasks, one lock", tasks: 16, names: 1, target: 2, waitTarget: 0.1 },
];

const { values: settings } = parseArgs({
  options: {
    rounds: { type: "string", default: "5" },
    seconds: { type: "string", default: "1.5" },
  },
});

const median = (values) => values.toSorted((a, b) => a - b)[Math.floor(values.length / 2)];

/** Both run with their defaults, except that redlock retries until it has the lock. */
function contendersAt(url) {
  const locks = connect(url);
  const redlock = new Redlock([new Redis(url)], { retryCount: -1 });
  return [(name) => locks.acquire(name), (name) => redlock.acquire([name], 30_000)];
}

async function measure(acquire, { tasks, names }, seconds) {
  const end = performance.now() + seconds * 1000;
  let cycles = 0;
  let longestWait = 0;
  const task = async (_, n) => {
    for (let began; (began = performance.now()) < end;) {
      const lock = await acquire(`bench-${n % names}`);
      const granted = performance.now();
      await lock.release();
      longestWait = Math.max(longestWait, granted - began);
      if (granted < end) cycles++;
    }
  };
  await Promise.all(Array.from({ length: tasks }, task));
  return { rate: cycles / seconds, longestWait };
}

/** Returns a pair of results for each round. The contenders take turns at going first. */
async function compare(contenders, workload) {
  for (const acquire of contenders) await measure(acquire, workload, settings.seconds / 3);
  const rounds = Array.from({ length: Number(settings.rounds) }, () => []);
  for (const [round, pair] of rounds.entries()) {
    for (const n of round % 2 ? [1, 0] : [0, 1]) {
      pair[n] = await measure(contenders[n], workload, settings.seconds);
    }
  }
  return rounds;
}

function report(title, rounds, field, { sign, target }) {
  const [ours, theirs] = [0, 1].map((n) => median(rounds.map((pair) => pair[n][field])));
  const ratios = rounds.map(([a, b]) => a[field] / b[field]);
  const ratio = median(ratios);
  const spread = `${Math.min(...ratios).toFixed(2)} to ${Math.max(...ratios).toFixed(2)}`;
  const isMet = sign === "≥" ? ratio >= target : ratio <= target;
  const verdict = `${sign} ${target}: ${isMet ? "met" : "MISSED"}`;
  const cells = [
    title,
    ours.toFixed(0),
    theirs.toFixed(0),
    `${ratio.toFixed(2)} (${spread})`,
    verdict,
  ];
  console.log(`| ${cells.join(" | ")} |`);
}

/** Starts a proxy, and adjusts its delay until a PING through it takes `ROUND_TRIP`. */
async function startProxy(port) {
  const delay = new Float64Array(new SharedArrayBuffer(8));
  const worker = new Worker(new URL("proxy.mjs", import.meta.url), { workerData: { port, delay } });
  const url = `redis://127.0.0.1:${(await once(worker, "message"))[0]}`;
  const redis = new Redis(url);
  let measured = ROUND_TRIP;
  for (let step = 0; step < 5; step++) {
    delay[0] = Math.max(delay[0] + ROUND_TRIP - measured, 0);
    const times = [];
    while (times.length < 300) {
      const began = performance.now();
      await redis.ping();
      times.push(performance.now() - began);
    }
    measured = median(times);
  }
  console.log(
    `Node ${process.version}; a PING through the proxy takes ${measured.toFixed(2)} ms\n`,
  );
  return url;
}

const { url, port } = await startRedis();
const [near, far] = [contendersAt(url), contendersAt(await startProxy(port))];
console.log("| workload | Leasehold | redlock | ratio (range) | target |\n|---|--:|--:|--:|---|");
for (const workload of WORKLOADS) {
  const { title, target, waitTarget, isFar } = workload;
  const rounds = await compare(isFar ? far : near, workload);
  report(`${title}: cycles/s`, rounds, "rate", { sign: "≥", target });
  if (waitTarget) {
    report(`${title}: longest wait in ms`, rounds, "longestWait", {
      sign: "≤",
      target: waitTarget,
    });
  }
}
process.exit();
