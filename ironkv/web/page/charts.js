// Time series charts (uPlot), from the history that each node keeps of all nodes.

import { ask } from "/console/api.js";
import { byId, dot, make, segments, update } from "/console/dom.js";
import { clock, micro, moment, short, size } from "/console/format.js";

const SPANS = [[600, "10 min"], [3600, "1 hour"], [86400, "1 day"]];
const EVERY_MS = 15000;
const FONT = "11px Inter, system-ui, sans-serif";
const POWERS = Array.from({ length: 50 }, (_, power) => 2 ** power);
// Columns of a sample (history.py). The rows of each second have the first four.
const [TIME, RATE, MEDIAN, P99, MEMORY, DISK, HITS, EVICTIONS, ERRORS, LEADER] = Array(10).keys();

const css = (name) => getComputedStyle(document.documentElement).getPropertyValue(name).trim();
const ruler = document.createElement("canvas").getContext("2d");

let span = 600;
let samples = { step: 30, nodes: {} };
let redraw = () => {};
// What the open page has seen, by node: the rows of each second, which a node loses when it dies, and its counters.
const seen = new Map();

class Chart {
  // `least` is the top of the axis while all values are lower, and `most` its limit.
  constructor(id, format, least, most = Infinity) {
    Object.assign(this, { format, least, most, key: "", plot: null });
    this.legend = byId(id).appendChild(make("figcaption"));
    this.box = byId(id).appendChild(make("div", { class: "plot" }));
    new ResizeObserver(() => this.box.clientWidth && this.plot?.setSize(this.size())).observe(this.box);
    document.fonts.ready.then(() => this.plot?.redraw(false, true));
  }

  size() {
    return { width: this.box.clientWidth, height: this.box.clientHeight };
  }

  // Draw a vertical line at each change of the leader.
  mark({ ctx, bbox }) {
    ctx.save();
    ctx.strokeStyle = css("--soft");
    ctx.lineWidth = devicePixelRatio;
    ctx.setLineDash([3 * devicePixelRatio, 3 * devicePixelRatio]);
    ctx.beginPath();
    for (const at of this.period.marks) {
      const x = Math.round(bbox.left + (bbox.width * (at - this.period.from)) / (this.period.to - this.period.from));
      ctx.moveTo(x, bbox.top);
      ctx.lineTo(x, bbox.top + bbox.height);
    }
    ctx.stroke();
    ctx.restore();
  }

  // Show the values under the pointer with their time, or else the latest ones.
  drawLegend(hovered) {
    const [times, ...lines] = this.data;
    const pointing = times[hovered] !== undefined;
    const latest = (values) => values.findLast((value, index) => value !== null && times[index] > this.period.to - 2 * samples.step);
    update(this.legend, pointing && make("time", {}, moment(times[hovered])), this.series.map(({ label, colour, ended }, index) => {
      const value = (pointing ? lines[index][hovered] : ended ? null : latest(lines[index])) ?? null;
      return make("span", {}, dot(`var(${colour})`), label, value !== null && make("b", {}, this.format(value)));
    }));
  }

  // `series`: {label, colour (a CSS variable), ended}; `data`: [times, values, …].
  draw(period, series, data) {
    Object.assign(this, { period, series, data });
    const key = JSON.stringify([series, css("--line")]);
    if (key !== this.key) {
      this.key = key;
      this.plot?.destroy();
      this.plot = new uPlot(this.options(), data, this.box);
    } else this.plot.setData(data);
    this.drawLegend(this.plot.cursor.idx);
  }

  options() {
    const axis = { stroke: css("--soft"), grid: { stroke: css("--grid"), width: 1 }, ticks: { show: false }, font: FONT, gap: 6 };
    const width = (_, labels) => {
      ruler.font = FONT;
      return Math.ceil(Math.max(36, ...(labels ?? []).map((label) => ruler.measureText(label).width))) + 10;
    };
    return {
      ...this.size(),
      padding: [8, 24, 0, 0], // half a label
      legend: { show: false },
      cursor: { y: false, drag: { x: false, y: false }, points: { size: 6 } },
      scales: {
        x: { range: () => [this.period.from, this.period.to] },
        y: { range: (_, __, top) => [0, Math.min(Math.max((top ?? 0) * 1.15, this.least), this.most)] },
      },
      axes: [
        { ...axis, grid: { show: false }, size: 22, space: 70, values: (_, times, __, ___, step) => times.map((time) => clock(time, step < 60)) },
        { ...axis, size: width, space: 26, incrs: this.format === size ? POWERS : undefined, values: (_, values) => values.map((value) => (value ? this.format(value) : "0")) },
      ],
      hooks: { draw: [(plot) => this.mark(plot)], setCursor: [(plot) => this.drawLegend(plot.cursor.idx)] },
      series: [{}, ...this.series.map(({ colour }) => ({ stroke: css(colour), fill: this.format === size || this.most < Infinity ? undefined : `${css(colour)}14`, width: 1.6, points: { show: false } }))],
    };
  }
}

const timeOf = (row) => Math.round(row[TIME]);
const ascending = (times) => [...new Set(times)].sort((a, b) => a - b);

// Return the first second of each period without any row, such as the time for which the whole cluster was stopped.
function gapsIn(rows) {
  const times = ascending(rows.map(timeOf));
  return times.filter((time, index) => times[index + 1] - time > 2 * samples.step).map((time) => time + 1);
}

// Merge the rows of several nodes into [times, values, …]. Values between two rows are interpolated, unless these are
// far apart. So a line has a gap where the node was down, and ends with its last value.
export function together(lines, column) {
  const times = ascending([...lines.flat().map(timeOf), ...gapsIn(lines.flat())]);
  return [times, ...lines.map((rows) => {
    let next = 0;
    return times.map((time) => {
      while (next < rows.length && timeOf(rows[next]) <= time) next += 1;
      if (!next) return null;
      const [before, after] = [rows[next - 1], rows[next]];
      const [from, to] = [before[column] ?? null, after?.[column] ?? null];
      if (time === timeOf(before)) return from;
      if (from === null || to === null || timeOf(after) - timeOf(before) > 1.5 * samples.step) return null;
      return from + ((to - from) * (time - timeOf(before))) / (timeOf(after) - timeOf(before));
    });
  })];
}

function combined(lines, column, combine) {
  const [times, ...values] = together(lines, column);
  const at = (index) => values.map((each) => each[index]).filter((value) => value !== null);
  return [times, times.map((_, index) => (at(index).length ? at(index).reduce((a, b) => combine(a, b)) : null))];
}

const sampled = (node) => samples.nodes[node.id] ?? [];

// Take note of a new answer of the nodes.
export function record({ nodes, mine }) {
  for (const { id, told } of nodes.filter((node) => node.told)) {
    const { seconds = [], counters = [] } = seen.get(id) ?? {};
    const first = told.history[0]?.[TIME] ?? Infinity;
    const older = seconds.filter((row) => row[TIME] < first - 1 && row[TIME] > mine.time - SPANS[0][0]);
    const restarted = told.history.length > 0 && told.uptime < SPANS[0][0];
    const errors = Object.values(told.errors).reduce((sum, each) => sum + each, 0);
    const now = { run: told.run_id, time: told.time, errors, evicted: told.evicted, hits: told.hits, misses: told.misses };
    seen.set(id, {
      seconds: [...older, ...(restarted ? [[first - 1]] : []), ...told.history], // a row without values breaks the line
      counters: [...counters.filter((each) => each.run === now.run && each.time > now.time - 30), now],
    });
  }
}

// Return by how much a counter of a node has grown lately.
function growth(told, name) {
  const { counters } = seen.get(told.id);
  return Math.max(counters.at(-1)[name] - counters[0][name], 0);
}

const perSecond = (name) => (told) => growth(told, name) / (growth(told, "time") || 1);

function hitRate(told) {
  const reads = growth(told, "hits") + growth(told, "misses");
  return reads ? (100 * growth(told, "hits")) / reads : null;
}

function bySecond(node) {
  const seconds = span === SPANS[0][0] ? seen.get(node.id)?.seconds ?? [] : [];
  return [...sampled(node).filter((row) => row[TIME] < (seconds[0]?.[TIME] ?? Infinity) - 1), ...seconds];
}

// Continue the samples to the present. `values`: a function of the node's data for each column.
const untilNow = (values) => (node, now) => {
  if (!node.told) return sampled(node);
  const present = Object.fromEntries(Object.entries(values).map(([column, value]) => [column, value(node.told)]));
  return [...sampled(node).filter((row) => row[TIME] < now - 1), { [TIME]: now, ...present }];
};

export const witnessesOf = ({ nodes, mine }) => [mine, ...nodes.map((node) => node.told).filter((told) => told && told.id !== mine.id)];

// Return the terms that had a leader, from the events of all nodes that answer. No single node knows them: one that was
// frozen notices a new leader late, and one that has just started knows no leader although the others have one.
function termsOf(witnesses, now) {
  const terms = new Map();
  for (const { id, events } of witnesses) {
    events.forEach(([at, , term, leader], index) => {
      if (leader === null) return;
      const found = terms.get(term) ?? { from: at, leader, term, until: new Map() };
      found.from = Math.min(found.from, at);
      found.until.set(id, events[index + 1]?.[0] ?? Infinity);
      terms.set(term, found);
    });
  }
  return [...terms.values()].sort((a, b) => a.term - b.term).map(({ from, leader, term, until }, index, all) => {
    // A term ends when its last follower gives up the leader, at the latest when the leader resigns or has been restarted.
    const followed = [...until].filter(([id]) => id !== leader).map(([, at]) => at);
    const own = witnesses.find(({ id }) => id === leader);
    const resigned = until.get(leader) ?? (own?.events[0]?.[0] > from && own.uptime < now - from ? now - own.uptime : Infinity);
    const to = Math.min(followed.length ? Math.max(...followed) : Infinity, resigned, all[index + 1]?.from ?? now);
    return { from, to: Math.max(to, from), leader, term, isExact: true };
  });
}

// Return the periods of leadership before the time `end`, from the samples of all nodes. They have no term.
function sampledReigns(end) {
  const rows = Object.values(samples.nodes).flat().filter((row) => row[LEADER] !== null && row[TIME] < Math.floor(end)) // samples have whole seconds
    .sort((a, b) => a[TIME] - b[TIME]);
  const found = [];
  rows.forEach((row, index) => {
    const next = rows[index + 1]?.[TIME] ?? end;
    const to = next - row[TIME] > 2 * samples.step ? row[TIME] + 1 : next;
    const last = found.at(-1);
    if (last?.leader === row[LEADER] && last.to === row[TIME]) last.to = to;
    else found.push({ from: row[TIME], to, leader: row[LEADER], term: null, isExact: false });
  });
  return found;
}

// Return the periods of leadership, {from, to, leader or null, term, isExact}, the oldest first.
export function reigns(state) {
  const witnesses = witnessesOf(state);
  const now = state.mine.time;
  const terms = termsOf(witnesses, now);
  const started = Math.min(now, ...witnesses.map(({ events }) => events[0]?.[0] ?? now));
  return [...sampledReigns(started), ...terms.flatMap((each, index) => {
    const next = terms[index + 1]?.from ?? now;
    return each.to < next ? [each, { from: each.to, to: next, leader: null, term: null, isExact: true }] : [each];
  })];
}

// Return the time that charts show, with the changes of the leader. A young cluster fills the whole width.
export function periodOf({ nodes, mine }) {
  const oldest = Math.min(mine.time - mine.uptime, ...nodes.map((node) => sampled(node)[0]?.[TIME] ?? Infinity));
  const from = Math.max(mine.time - span, Math.min(oldest, mine.time - 10));
  const led = reigns({ nodes, mine }).filter((each) => each.leader);
  const marks = led.filter((each, index) => index && each.leader !== led[index - 1].leader && each.from >= from).map((each) => each.from);
  return { from, to: mine.time, marks };
}

const named = (nodes) => nodes.map((node) => ({ label: node.id, colour: node.variable, ended: !node.told }));
const linesOf = (rowsOf, { nodes, mine }) => nodes.map((node) => rowsOf(node, mine.time));
const perNode = (rowsOf, column) => (state) => [named(state.nodes), together(linesOf(rowsOf, state), column)];

// Lines that each stand for the whole cluster. `lines`: [label, colour, column].
const merged = (rowsOf, combine, ...lines) => (state) => {
  const data = lines.map(([, , column]) => combined(linesOf(rowsOf, state), column, combine));
  return [lines.map(([label, colour]) => ({ label, colour })), [data[0][0], ...data.map(([, values]) => values)]];
};

const CHARTS = {
  rates: [new Chart("rates", short, 10), perNode(bySecond, RATE)],
  load: [new Chart("load", short, 10), perNode(bySecond, RATE)],
  // Only a leader commits, so the largest value at each time is the leader's.
  commits: [new Chart("commits", (us) => (us ? micro(us) : ""), 1000), merged(bySecond, Math.max, ["median", "--n3", MEDIAN], ["p99", "--n4", P99])],
  memory: [new Chart("memory", size, 2 ** 20), perNode(untilNow({ [MEMORY]: (told) => told.memory.used }), MEMORY)],
  disk: [new Chart("disk", size, 2 ** 20), perNode(untilNow({ [DISK]: (told) => told.journal.bytes_used + told.snapshot.bytes_used }), DISK)],
  hits: [new Chart("hits", (value) => `${Math.round(value)}%`, 100, 100), perNode(untilNow({ [HITS]: hitRate }), HITS)],
  failures: [new Chart("failures", short, 1), merged(untilNow({ [ERRORS]: perSecond("errors"), [EVICTIONS]: perSecond("evicted") }),
    (a, b) => a + b, ["errors", "--n4", ERRORS], ["evictions", "--n3", EVICTIONS])],
};

export function drawCharts(state, ...ids) {
  const period = periodOf(state);
  for (const id of ids) CHARTS[id][0].draw(period, ...CHARTS[id][1](state));
}

async function fetchSamples() {
  const asked = span;
  // The main loop shows that this node does not answer.
  const found = await ask(`/api/history?span=${asked}`).catch(() => samples);
  if (asked === span) samples = found;
  redraw();
}

function chooseSpan(seconds) {
  span = seconds;
  for (const box of document.querySelectorAll(".span")) update(box, segments(SPANS, span, chooseSpan));
  fetchSamples();
}

export function watchHistory(onChange) {
  redraw = onChange;
  chooseSpan(span);
  setInterval(() => document.hidden || fetchSamples(), EVERY_MS);
  document.addEventListener("visibilitychange", () => document.hidden || fetchSamples());
  matchMedia("(prefers-color-scheme: dark)").addEventListener("change", redraw);
}
