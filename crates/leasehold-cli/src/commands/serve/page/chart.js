// The chart of the last hour: held locks, waiters, losses and outages.

import { clock, count, find, timeTicks, update, zone } from "./show.js";

/** @typedef {{at: number, held: number, active?: number | null, waiting: number, lost: number}} Sample */

/** The time that one sample covers. All times are in milliseconds. */
const STEP = 5000;

/** A large store is polled less often than each step, so only a longer pause is a gap. */
const GAP = 60_000;

/** The time axis covers the age of the oldest sample, but at least 30 s and at most an hour. */
const [SHORTEST, LONGEST] = [30_000, 3_600_000];

const MARGIN = { left: 52, right: 28, top: 24, bottom: 24 };

const chart = find("chart", HTMLElement);

/**
 * The pointer's distance from the left edge, in pixels, while it is over the chart.
 * @type {number | undefined}
 */
let pointer;
let redraw = () => {};

/**
 * @param {string} tag
 * @param {Record<string, string | number>} attributes
 * @param {string} [text]
 */
function shape(tag, attributes, text) {
  const element = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, String(value));
  if (text) element.textContent = text;
  return element;
}

/**
 * Returns the distance of the grid lines: 1, 2 or 5 times a power of ten.
 * @param {number} most
 */
function gridStep(most) {
  const power = 10 ** Math.floor(Math.log10(Math.max(most / 4, 1)));
  return power * ([1, 2, 5].find((factor) => factor * power * 4 >= most) ?? 10);
}

/**
 * Splits samples where the store or the server was down.
 * @param {Sample[]} samples
 */
function stretches(samples) {
  /** @type {Sample[][]} */
  const all = [];
  samples.forEach((sample, at) => {
    if (sample.at - (samples[at - 1]?.at ?? 0) > GAP) all.push([]);
    all.at(-1)?.push(sample);
  });
  return all;
}

/**
 * @param {Sample[]} all
 * @param {[number, number][]} outages
 * @param {number} now
 */
export function drawChart(all, outages, now) {
  redraw = () => drawChart(all, outages, now);
  // The server's `held` includes cooldowns, and `active` does not. Samples from an older history
  // file lack `active`.
  const samples = all.filter((sample) => sample.at >= now - LONGEST).map((sample) => ({ ...sample, held: sample.active ?? sample.held }));
  const from = Math.min(samples[0]?.at ?? now, now - SHORTEST);
  const { clientWidth: width, clientHeight: height } = chart;
  const [left, right, top, bottom] = [MARGIN.left, width - MARGIN.right, MARGIN.top, height - MARGIN.bottom];
  if (right <= left) return;
  const most = Math.max(1, ...samples.map((sample) => Math.max(sample.held, sample.waiting)));
  const step = gridStep(most);
  const ceiling = Math.ceil(most / step) * step;
  const x = (/** @type {number} */ at) => left + (Math.max(Math.min(at, now) - from, 0) / (now - from)) * (right - left);
  const y = (/** @type {number} */ value) => bottom - (value / ceiling) * (bottom - top);

  const svg = shape("svg", { width, height, role: "img", "aria-label": "Held locks, waiters, losses and outages over time" });
  for (let value = 0; value <= ceiling; value += step) {
    svg.append(shape("path", { class: "grid", d: `M${left} ${y(value)}H${right}` }));
    svg.append(shape("text", { x: left - 8, y: y(value) + 4, "text-anchor": "end" }, count(value)));
  }
  for (const { at, label } of timeTicks(from, now, right - left)) {
    svg.append(shape("text", { x: x(at), y: bottom + 18, "text-anchor": "middle" }, label));
  }
  for (const series of /** @type {const} */ (["held", "waiting"])) {
    for (const stretch of stretches(samples)) {
      const start = x(stretch[0]?.at ?? from);
      // A step curve as an SVG path: vertically to each sample's value, then horizontally to the
      // next sample.
      const steps = stretch.map((sample, at) => `${at ? "V" : `M${start} `}${y(sample[series])}H${x(stretch[at + 1]?.at ?? sample.at + STEP)}`).join("");
      if (series === "held") svg.append(shape("path", { class: "area held", d: `${steps}V${bottom}H${start}Z` }));
      svg.append(shape("path", { class: `curve ${series}`, d: steps }));
    }
  }
  for (const [start, end] of outages.filter(([, end]) => end > from)) {
    svg.append(shape("rect", { class: "outage", x: x(start), y: top - 1, width: Math.max(x(end) - x(start), 2), height: bottom - top + 2 }));
  }
  for (const sample of samples.filter((sample) => sample.lost)) {
    svg.append(shape("circle", { class: "lost", cx: x(sample.at + STEP / 2), cy: top - 11, r: 5 }));
  }
  const distance = (/** @type {Sample} */ sample) => Math.abs(x(sample.at + STEP / 2) - (pointer ?? 0));
  const near = pointer === undefined ? undefined : samples.toSorted((a, b) => distance(a) - distance(b))[0];
  if (near) svg.append(shape("path", { class: "cursor", d: `M${x(near.at + STEP / 2)} ${top}V${bottom}` }));
  update(chart, [svg]);
  const readout = near
    ? `${clock(near.at)} · ${count(near.held)} held · ${count(near.waiting)} waiting · ${count(near.lost)} lost or revoked`
    : `Peak values per 5 s · Times in ${zone()}`;
  update(find("readout", HTMLElement), [new Text(readout)]);
}

for (const type of /** @type {const} */ (["pointermove", "pointerleave"])) {
  chart.addEventListener(type, (event) => {
    pointer = type === "pointermove" ? event.clientX - chart.getBoundingClientRect().left : undefined;
    redraw();
  });
}
