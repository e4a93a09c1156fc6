// Plays the cases of suites/conformance/leases.txt, which all clients share.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { Lease } from "../dist/lease.js";

const TABLE = new URL("../../../suites/conformance/leases.txt", import.meta.url);
const CLIENTS = ["python", "java", "node", "go"];

function readCases() {
  const cases = [];
  for (const [index, text] of readFileSync(TABLE, "utf8").split("\n").entries()) {
    if (text.trim() === "" || text.startsWith("#")) continue;

    const line = `line ${index + 1}`;
    const words = text.trim().split(/\s+/);
    const arrow = words.includes("->") ? words.indexOf("->") : words.length;
    const expected = pairs(words.slice(arrow + 1), line);
    const [first, second, ...rest] = words.slice(0, arrow);

    if (first === "case") {
      cases.push({ name: words.slice(1).join(" "), steps: [] });
    } else if (first === "except") {
      const clients = second.split(",");
      const isValid = rest.length === 0 && clients.every((client) => CLIENTS.includes(client));
      assert(isValid, `${line}: unknown client`);
      if (clients.includes("node")) Object.assign(cases.at(-1).steps.at(-1).expected, expected);
    } else {
      const args = pairs(rest, line);
      cases.at(-1).steps.push({ line, at: time(first), name: second, args, expected });
    }
  }

  assert(cases.length > 0, "the table has no cases");
  return cases;
}

function pairs(words, line) {
  for (const word of words) assert.match(word, /^\w+=\w+$/, `${line}: invalid word ${word}`);
  return Object.fromEntries(words.map((word) => word.split("=")));
}

function time(text) {
  assert.match(text, /^\d+$/);
  return Number(text);
}

/** Calls a lease as `Hold` does, and keeps the reason of a loss as that does. */
class Player {
  #lease = new Lease();
  #reason;
  #isCheckSent = false;

  play({ line, at, name, args }) {
    const lease = this.#lease;
    const unused = new Set(Object.keys(args));
    const take = (key) => {
      assert(unused.delete(key), `${line}: no argument ${key}`);
      return args[key];
    };

    this.#isCheckSent = false;
    switch (name) {
      case "grant":
        if ("max_hold" in args) lease.setMaxHold(time(take("max_hold")), at);
        this.#confirm(time(take("sent")), time(take("for")), at);
        break;
      case "tick":
        this.#tick(at);
        break;
      case "look":
      case "fail": // a check that has failed stays pending
        break;
      case "ask":
        lease.beginCheck(at);
        break;
      case "confirm":
        this.#confirm(time(take("sent")), time(take("for")), at);
        break;
      case "notify":
        this.#lose(take("reason"));
        break;
      case "release":
        lease.end();
        break;
      case "settle":
        if (time(take("for")) === 0) this.#expire();
        break;
      default:
        assert.fail(`${line}: unknown step ${name}`);
    }
    assert.equal(unused.size, 0, `${line}: unknown arguments`);
  }

  observe(at) {
    const lease = this.#lease;
    return {
      state: this.#state(),
      deadline: String(lease.deadline),
      left: String(lease.left(at)),
      check: this.#isCheckSent ? "yes" : "no",
      next: lease.isHeld ? String(Math.round(lease.nextTick(at))) : "never",
      reason: this.#reason ?? "none",
    };
  }

  #state() {
    if (this.#lease.isHeld) return "held";
    if (!this.#lease.isOver) return "waiting";
    return this.#reason ? "lost" : "released";
  }

  /** Unlike `Hold`, it also calls a lease that is over, which must stay so. */
  #confirm(sent, validFor, at) {
    this.#lease.confirm(sent, validFor, at);
    if (validFor === 0) this.#expire();
    else if (this.#lease.deadline > at) this.#lease.start();
  }

  #tick(at) {
    if (!this.#lease.isHeld) return;

    this.#isCheckSent = this.#lease.isCheckDue(at);
    if (this.#isCheckSent) this.#lease.beginCheck(at);
    if (at >= this.#lease.expiresAt) this.#expire();
  }

  #expire() {
    this.#lose(this.#lease.hasReachedMaxHold ? "max_hold" : "expired");
  }

  #lose(reason) {
    this.#reason ??= reason;
    this.#lease.end();
  }
}

for (const { name, steps } of readCases()) {
  test(name, () => {
    const expectations = steps.flatMap((step) => Object.keys(step.expected));
    assert(expectations.length > 0, "the case expects nothing");
    const player = new Player();

    for (const step of steps) {
      player.play(step);

      const observed = player.observe(step.at);
      for (const [key, value] of Object.entries(step.expected)) {
        assert.equal(observed[key], value, `${step.line}: ${key}=${observed[key]}, not ${value}`);
      }
    }
  });
}
