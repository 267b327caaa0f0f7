"use strict";
// The page inserts all strings as text, never as HTML.

const $ = (selector, within = document) => within.querySelector(selector);

// make returns a new element.
const make = (name, attributes = {}, ...children) => {
  const element = document.createElement(name);
  for (const [key, value] of Object.entries(attributes)) element.setAttribute(key, value);
  element.append(...children);
  return element;
};

const setText = (element, text) => { if (element.textContent !== text) element.textContent = text; };
// breakable returns the nodes of a name that breaks only after its punctuation.
const breakable = (name, after = /(?<=[-./_])/) => name.split(after).flatMap((part, i) => (i ? [make("wbr"), part] : part));
const setName = (element, name) => { if (element.textContent !== name) element.replaceChildren(...breakable(name)); };
// prose returns the nodes of a text that never breaks inside a flag or a short name.
const prose = (text) => text.split(/((?<!\S)(?:--?\w|…)\S*)/).flatMap((part, i) =>
  (i % 2 ? make("span", { class: "word" }, part) : breakable(part, /(?<=\/)/)));
// advice returns a paragraph for each step, with its command on a line of its own.
const advice = (steps) => (steps ?? []).map(({ text, command }) =>
  make("p", { class: "step" }, ...prose(text), ...(command ? [" ", make("code", {}, ...prose(command))] : [])));

const names = new Map(); // by owner ID, if they differ from it
const nameOf = (owner) => names.get(owner) ?? owner;

const number = new Intl.NumberFormat("en");
const count = (n) => (n >= 0 ? number.format(Math.round(n)) : "–");
const percent = (load) => (load ? `${Math.round(100 * load.share)} %` : "–");
const time = (text) => (text ? Date.parse(text) : 0);

// duration formats seconds in at most two units, as the command does.
const duration = (s) => {
  if (s === undefined) return "";
  const two = (n) => String(n).padStart(2, "0");
  if (s < 60) return `${s}s`;
  if (s < 3600) return `${Math.floor(s / 60)}m${two(s % 60)}s`;
  if (s < 86400) return `${Math.floor(s / 3600)}h${two(Math.floor(s / 60) % 60)}m`;
  return `${Math.floor(s / 86400)}d${two(Math.floor(s / 3600) % 24)}h`;
};
const ago = (then) => (!then || then === Infinity ? "" : duration(Math.max(0, Math.floor((now() - then) / 1000))));
const clock = (at) => new Date(at).toLocaleTimeString("en-GB");
const natural = new Intl.Collator("en", { numeric: true }).compare;

// decoded decodes a part of an address. It returns a malformed one unchanged.
const decoded = (part) => { try { return decodeURIComponent(part); } catch { return part; } };

let ahead = 0; // how far the monitor's clock is ahead of this one
let stopped = 0; // when the page was disconnected. Times are frozen from then on, because nothing newer is known
const now = () => stopped || Date.now() + ahead;

// Colours that colour-blind people can distinguish (Okabe and Ito), and some others.
const palette = ["#0072B2", "#E69F00", "#009E73", "#CC79A7", "#56B4E9", "#8C6BB1", "#A6A200", "#D55E00"];
const colours = new Map();
const colourOf = (owner) => {
  if (!owner) return "";
  if (!colours.has(owner)) {
    const n = colours.size;
    colours.set(owner, palette[n] || `hsl(${(n * 137.5) % 360} 55% 50%)`);
  }
  return colours.get(owner);
};
const withSwatch = (cell, owner, text) => {
  if (cell.dataset.owner === owner && cell.textContent === text) return;
  cell.dataset.owner = owner;
  const swatch = make("span", { class: "swatch" });
  swatch.style.background = colourOf(owner);
  const name = make("span", { title: owner, class: text.length > 14 ? "long" : "" });
  setName(name, text);
  cell.replaceChildren(...(owner ? [swatch] : []), name);
};

// Table has a row for each record, and updates only cells that have changed. Its columns are {title, text, by, ...}: by
// returns the sort key, number aligns the column right, wide hides it on phones, and fill sets the cell's content. Records
// that need attention come first until the user sorts by a column: those with the lowest rank. A long table is cut after the first rows.
// Columns that are empty in every row are hidden.
const folded = 50;
class Table {
  constructor(section, columns, key, rank = (r) => (r.needs_attention ? 0 : 1)) {
    this.rank = rank;
    this.section = section;
    this.columns = columns;
    this.key = key;
    this.rows = new Map();
    this.sort = -1;
    this.down = false;
    this.all = false;
    this.filter = "";
    this.body = $("tbody", section);
    const heads = columns.map((column, i) => {
      const button = make("button", { type: "button" }, column.title);
      button.onclick = () => {
        this.down = this.sort === i ? !this.down : Boolean(column.number);
        this.sort = i;
        this.draw();
      };
      return make("th", { scope: "col", class: this.classes(column) }, button);
    });
    $("thead", section).replaceChildren(make("tr", {}, ...heads));
    this.heads = heads;
    const input = $(".filter", section);
    if (input) input.oninput = () => { this.filter = input.value.toLowerCase(); this.draw(); };
    this.more = make("button", { type: "button", class: "more" });
    this.more.onclick = () => { this.all = !this.all; this.draw(); };
    $(".scroll", section).after(this.more);
  }

  classes(column) { return [column.number && "number", column.wide && "wide", column.class].filter(Boolean).join(" "); }

  set(records) { this.rows = new Map(records.map((r) => [r[this.key], { record: r, row: this.rows.get(r[this.key])?.row }])); }

  draw() {
    const column = this.columns[this.sort];
    const by = column ? column.by || column.text : this.rank;
    const all = [...this.rows.values()].filter(({ record }) => !this.filter ||
      this.columns.some((c) => !c.number && String(c.text(record)).toLowerCase().includes(this.filter)));
    const records = [...this.rows.values()];
    const empty = this.columns.map((c) => records.every(({ record }) => ["", "–"].includes(c.text(record))));
    const values = new Map(all.map((e) => [e, by(e.record)]));
    const sign = this.down ? -1 : 1;
    all.sort((a, b) => {
      const x = values.get(a), y = values.get(b);
      return sign * (typeof x === "number" ? x - y : natural(x, y)) || natural(a.record[this.key], b.record[this.key]);
    });
    this.heads.forEach((head, i) => {
      head.hidden = empty[i];
      if (i === this.sort) head.setAttribute("aria-sort", this.down ? "descending" : "ascending");
      else head.removeAttribute("aria-sort");
    });
    this.more.hidden = all.length <= folded;
    setText(this.more, this.all ? `Show the first ${folded}` : `Show all ${count(all.length)}`);
    let before = null;
    for (const entry of this.all ? all : all.slice(0, folded)) {
      entry.row ||= make("tr", {}, ...this.columns.map((c) => make("td", { class: this.classes(c) })));
      entry.row.className = this.rank(entry.record) < 1 ? "problem" : "";
      this.columns.forEach((c, i) => {
        const cell = entry.row.children[i];
        cell.hidden = empty[i];
        if (c.fill) c.fill(cell, entry.record); else setText(cell, String(c.text(entry.record)));
      });
      const place = before ? before.nextSibling : this.body.firstChild;
      if (place !== entry.row) this.body.insertBefore(entry.row, place);
      before = entry.row;
    }
    while (this.body.lastChild && this.body.lastChild !== before) this.body.lastChild.remove();
    const none = $(".none", this.section);
    if (none) none.hidden = this.rows.size > 0;
  }
}

const linkTo = (address) => (cell, text) => {
  const link = cell.firstChild || cell.appendChild(make("a"));
  link.setAttribute("href", address);
  setName(link, text);
};

const groups = new Table($("#groups"), [
  { title: "Group", text: (g) => g.group, fill: (cell, g) => linkTo("#/" + g.group)(cell, g.group) },
  { title: "Owned", number: true, by: (g) => g.owned / (g.partitions || 1), text: (g) => (g.job || g.later_format ? "–" : `${g.owned} of ${g.partitions}`) },
  { title: "Members", number: true, wide: true, by: (g) => g.members + g.clients, text: (g) => (g.later_format ? "–" : count(g.members + g.clients)) },
  { title: "Lag", number: true, by: (g) => g.lag, text: (g) => count(g.lag) },
  { title: "Notes", class: "why state", text: (g) => g.notes, fill: (cell, g) => { // A number stays with its word.
    if (cell.textContent !== g.notes) cell.replaceChildren(...g.notes.split(/(?<=,) /).flatMap((note, i) => [i ? " " : "", make("span", { class: "word" }, note)]));
  } },
], "group", (g) => {
  if (g.lost || g.stuck || g.expiring || g.failing || g.failed || g.corrupt || g.later_format) return -1;
  if (!(g.members + g.clients)) return 2; // It is not running, perhaps on purpose.
  return g.needs_attention ? 0 : 1;
});

const load = { title: "Load", number: true, wide: true, by: (r) => r.load?.share ?? -1, text: (r) => percent(r.load) };
const ownerText = ({ owner_id: id }) => id && `${nameOf(id)} ${id}`; // The filter finds both.
const written = (p) => time(p.checkpoint?.last_modified_time);
const partitions = new Table($("#partitions"), [
  { title: "Partition", text: (p) => p.partition, fill: (cell, p) => linkTo(`#/${group}/${encodeURIComponent(p.partition)}`)(cell, p.partition) },
  { title: "Owner", class: "owner", text: (p) => ownerText(p), fill: (cell, p) => withSwatch(cell, p.owner_id, nameOf(p.owner_id) || "–") },
  { title: "Since", number: true, wide: true, by: (p) => time(p.since), text: (p) => ago(time(p.since)) },
  { title: "Events/s", number: true, by: (p) => p.rate, text: (p) => count(p.rate) },
  { title: "Lag", number: true, by: (p) => p.lag ?? -1, text: (p) => count(p.lag) },
  { title: "Behind", number: true, wide: true, by: (p) => p.lag_seconds ?? -1, text: (p) => duration(p.lag_seconds) || "–" },
  load,
  { title: "Checkpoint", number: true, wide: true, by: (p) => -written(p), text: (p) => ago(written(p)) || "–" },
  { title: "State", class: "state", text: (p) => p.state ?? "" },
  { title: "Why", wide: true, class: "why", text: (p) => p.why },
], "partition", (p) => (p.needs_attention ? 0 : p.ended ? 2 : 1));
const members = new Table($("#members"), [
  { title: "Member", class: "owner", text: ownerText, fill: (cell, m) => withSwatch(cell, m.owner_id, nameOf(m.owner_id)) },
  { title: "Partitions", number: true, by: (m) => m.partitions.length, text: (m) => count(m.partitions.length) },
  load,
  { title: "Since", number: true, wide: true, by: (m) => time(m.since), text: (m) => ago(time(m.since)) },
  { title: "State", text: (m) => m.state },
  { title: "Why", wide: true, class: "why", text: (m) => m.controls[0]?.reason ?? "" },
  { title: "Host", wide: true, text: (m) => (m.owner_id.startsWith(m.host) || nameOf(m.owner_id).includes("/") ? "" : m.host ?? "") },
  { title: "Version", wide: true, text: (m) => m.program_version ?? "" },
  { title: "Tenure", wide: true, text: (m) => m.tenure_version ?? "" },
], "owner_id");

// The strip has a line for each partition, with the colours of its owners over time. Many partitions take several columns.
const past = new Map(); // by partition: [{since, owner, removed}]
const marks = new Map(); // by partition: [{since, state}], for the states in marked
const marked = { failing: "failing", failed: "failed", finished: "done" };
let minutes = 2;
let layout = null;
const noteOwner = (p, first, began) => {
  const spans = past.get(p.partition) || [], owner = p.owner_id;
  if (!past.has(p.partition)) past.set(p.partition, spans);
  if (!spans.length && p.previous_owner) spans.push({ since: 0, owner: p.previous_owner }); // The start time is unknown.
  const since = first ? Math.min(time(p.since) || began, now()) : now();
  const removed = p.condition?.state === "removed", last = spans.at(-1);
  // The monitor's changes tell when a partition was released, but not when it was removed.
  if (first && last?.owner === owner) last.removed = removed;
  else if (last?.owner !== owner || last.removed !== removed) spans.push({ since, owner, removed });
  while (spans.length > 1 && spans[1].since < now() - 600000) spans.shift();
};
const noteState = (p, first) => {
  const spans = marks.get(p.partition) || [], state = marked[p.condition?.state] ? p.condition.state : "";
  if ((spans.at(-1)?.state ?? "") !== state) spans.push({ since: first && !spans.length ? Math.min(time(p.condition?.since), now()) : now(), state });
  while (spans.length > 1 && spans[1].since < now() - 600000) spans.shift();
  marks.set(p.partition, spans);
};
// stripes returns the pattern of failing partitions, which no owner's colour resembles.
const stripes = (g, style) => {
  const tile = make("canvas", { width: 8, height: 8 }), t = tile.getContext("2d");
  for (let i = 0; i < 64; i++) {
    t.fillStyle = style.getPropertyValue((i + (i >> 3)) % 8 < 5 ? "--failed" : "--card");
    t.fillRect(i % 8, i >> 3, 1, 1);
  }
  return g.createPattern(tile, "repeat");
};
const drawLegend = (owners, states) => {
  const legend = $("#legend"), most = 16, key = JSON.stringify([group, owners, owners.map(nameOf), states]);
  if (legend.dataset.of === key) return;
  legend.dataset.of = key;
  legend.replaceChildren(...owners.slice(0, most).map((owner) => {
    const item = make("li");
    withSwatch(item, owner, nameOf(owner));
    return item;
  }), ...(owners.length > most ? [make("li", {}, `and ${owners.length - most} more`)] : []),
  ...states.map((state) => make("li", {}, make("span", { class: `swatch ${state}` }), state)));
};
// The strip grows to keep room for the ids in columns of up to this many lines. Beyond that, only its tooltip has them.
const labelledLines = 64;
// shortened cuts the middle out of an id that is too wide, because ids often share their start or their end.
const shortened = (g, id, room) => {
  const letters = [...id];
  let text = id;
  for (let keep = Math.min(letters.length >> 1, 40); keep > 0 && g.measureText(text).width > room; keep--) {
    text = `${letters.slice(0, keep).join("")}…${letters.slice(-keep).join("")}`;
  }
  return text;
};
const drawStrip = () => {
  const canvas = $("#strip canvas"), width = $("#strip").clientWidth, scale = devicePixelRatio || 1;
  const ids = [...partitions.rows.keys()].sort(natural);
  if (!width || !ids.length) return;
  const columns = Math.max(1, Math.min(Math.floor(width / 240), Math.ceil(ids.length / labelledLines)));
  const lines = Math.ceil(ids.length / columns);
  const fitting = Math.min(16, Math.floor(420 / lines) || 420 / lines); // In a large group, a line is thinner than a pixel.
  const hasLabels = lines <= labelledLines, line = hasLabels ? Math.max(12, fitting) : fitting;
  const gap = line > 4 ? 1 : 0, between = 16;
  const wide = (width - between * (columns - 1)) / columns;
  layout = { ids, columns, lines, line, wide, between };
  const height = lines * line;
  if (canvas.width !== Math.round(width * scale) || canvas.height !== Math.round(height * scale)) {
    canvas.width = Math.round(width * scale);
    canvas.height = Math.round(height * scale);
    canvas.style.height = height + "px";
  }
  const g = canvas.getContext("2d"), style = getComputedStyle(document.documentElement);
  g.setTransform(scale, 0, 0, scale, 0, 0);
  g.clearRect(0, 0, width, height);
  g.font = "11px system-ui, sans-serif";
  g.textBaseline = "middle";
  const labels = hasLabels ? Math.min(Math.max(...ids.map((id) => g.measureText(id).width)) + 10, 0.4 * wide) : 0; // room for the ids
  const to = now(), from = to - minutes * 60000, unowned = style.getPropertyValue("--unowned"), soft = style.getPropertyValue("--soft");
  const seen = new Set(), states = new Set(), failed = style.getPropertyValue("--failed");
  const fills = { failing: line > 4 ? stripes(g, style) : failed, failed, finished: style.getPropertyValue("--done"),
    removed: style.getPropertyValue("--back") };
  const leftOf = (i) => Math.floor(i / lines) * (wide + between) + labels, topOf = (i) => (i % lines) * line;
  // paint draws the spans of each partition. fillOf returns nothing for those to skip.
  const paint = (all, top, thickness, fillOf) => ids.forEach((id, i) => (all.get(id) ?? []).forEach((span, n, spans) => {
    const x = (at) => leftOf(i) + (wide - labels) * Math.max(0, (at - from) / (to - from));
    const end = spans[n + 1]?.since ?? to, fill = end >= from && fillOf(span, id, n === spans.length - 1);
    if (!fill) return;
    g.fillStyle = fill;
    g.fillRect(x(span.since), topOf(i) + top, Math.max(1, x(end) - x(span.since)), thickness - top);
  }));
  g.fillStyle = soft;
  if (labels) ids.forEach((id, i) => g.fillText(shortened(g, id, labels - 6), leftOf(i) - labels, topOf(i) + line / 2));
  paint(past, 0, line - gap, ({ owner, removed }, id, last) => {
    if (removed) return states.add("removed") && fills.removed;
    if (owner) seen.add(owner);
    else if (last && /finished|failed/.test(marks.get(id)?.at(-1)?.state)) return ""; // It has ended.
    else states.add(summary?.job ? "waiting" : "unowned");
    return owner ? colourOf(owner) : unowned;
  });
  for (const [state, word] of Object.entries(marked).reverse()) { // Failures are on top, and visible in any group.
    const top = state === "failing" && line >= 12 ? 4 : 0; // The owner's colour remains above the stripes.
    paint(marks, top, Math.max(line - gap, state === "finished" ? 0 : 2), (span) => span.state === state && states.add(word) && fills[state]);
  }
  drawLegend([...seen].sort(natural), [...states]);
  $("#axis").style.paddingLeft = `${labels}px`;
  const axis = $("#axis").children, earlier = stopped ? "earlier" : "ago";
  setText(axis[0], `${minutes} min ${earlier}`);
  setText(axis[2], stopped ? clock(stopped) : "now");
  setText(axis[1], columns > 1 ? "in each column" : minutes > 1 ? `${minutes / 2} min ${earlier}` : `30 s ${earlier}`);
};
const partitionAt = (event) => {
  if (!layout) return "";
  const box = $("#strip canvas").getBoundingClientRect();
  const column = Math.floor((event.clientX - box.left) / (layout.wide + layout.between));
  const line = Math.floor((event.clientY - box.top) / layout.line);
  return layout.ids[column * layout.lines + line] ?? "";
};
$("#strip").onclick = (event) => {
  const id = partitionAt(event);
  if (id) location.hash = `#/${group}/${encodeURIComponent(id)}`;
};
$("#strip").onmousemove = (event) => {
  const id = partitionAt(event), p = partitions.rows.get(id)?.record;
  $("#strip").title = p ? `partition ${id}: ${[nameOf(p.owner_id), p.state].filter(Boolean).join(", ")}` : "";
};
for (const n of [1, 2, 5, 10]) {
  const button = make("button", { type: "button", "aria-pressed": String(n === minutes) }, `${n} min`);
  button.onclick = () => {
    minutes = n;
    for (const other of $("#spans").children) other.setAttribute("aria-pressed", String(other === button));
    drawStrip();
  };
  $("#spans").append(button);
}

let summary = null; // of the group; null if it does not exist
let rate = -1; // of the group
let limit = ""; // the group's own, in words
const showSummary = () => {
  const g = summary ?? { partitions: 0, owned: 0, members: 0, clients: 0, lag: -1 };
  const oldest = Math.min(...[...partitions.rows.values()].filter((e) => !e.record.ended).map((e) => written(e.record)).filter(Boolean));
  const values = [
    ["Partitions owned", `${count(g.owned)} of ${count(g.partitions)}`, g.needs_attention && g.unowned > 0],
    ["Members", count(g.members + g.clients), g.needs_attention && g.members + g.clients === 0],
    ["Events/s", count(rate)],
    ["Oldest checkpoint", ago(oldest) || "none"],
  ];
  const behind = [...partitions.rows.values()].reduce((most, e) => Math.max(most, e.record.lag_seconds ?? -1), -1);
  if (behind >= 0) values.splice(3, 0, ["Furthest behind", duration(behind)]);
  if (g.lag >= 0) values.splice(3, 0, ["Lag", count(g.lag)]);
  if (g.abandoned > 0) values.splice(1, 0, ["Abandoned", count(g.abandoned), g.needs_attention]);
  if (g.failing > 0) values.splice(1, 0, ["Failing", count(g.failing), true]);
  const failed = g.failed, parts = { done: g.finished, running: g.owned, waiting: g.waiting + g.unowned, failed };
  if (g.job) {
    values.splice(0, values.length, ["Parts done", `${count(parts.done)} of ${count(g.partitions)}`],
      ["Running", `${count(parts.running)}${g.failing ? `, ${count(g.failing)} failing` : ""}`, g.failing > 0],
      [g.unowned ? "Unowned" : "Waiting", count(parts.waiting), g.unowned > 0], ["Failed", count(failed), failed > 0]);
  }
  if (g.stuck > 0) values.splice(1, 0, ["Stuck", count(g.stuck), true]);
  if (g.expiring > 0) values.splice(1, 0, ["Partitions losing events", count(g.expiring), true]);
  if (limit) values.push(["Stuck-after limit", limit]);
  if (g.later_format) values.length = 0; // Its counts are unknown, not 0.
  $("#progress").hidden = !g.job;
  for (const bar of $("#progress").children) bar.style.flexGrow = parts[bar.className];
  $("#sums").replaceChildren(...values.map(([title, text, bad]) =>
    make("div", bad ? { class: "bad" } : {}, make("dt", {}, title), make("dd", {}, text))));
  setText($("#planner"), g.unplanned ? "no planner" : g.planner ? `planner: ${nameOf(g.planner)}${g.planner_since ? ` for ${ago(time(g.planner_since))}` : ""}` : "");
  $("#planner").classList.toggle("bad", Boolean(g.unplanned));
};

// Problems: one line per finding, with its advice.
const showFindings = (list, all) => {
  const key = JSON.stringify(all);
  if (list.dataset.key === key) return;
  list.dataset.key = key;
  list.replaceChildren(...all.map((f) => make("li", { class: f.severity }, make("strong", {}, ...prose(f.what)), ...advice(f.do))));
  list.hidden = !all.length;
};

const showChanges = (all) => {
  const list = $("#changes"), key = JSON.stringify(all);
  if (list.dataset.key === key) return;
  list.dataset.key = key;
  list.replaceChildren(...all.reverse().map((c) => make("li", /^fail/.test(c.condition?.state) ? { class: "bad" } : {}, make("time", { datetime: c.time }, clock(time(c.time))),
    ...prose(`${c.partition ? `partition ${c.partition}` : `member ${c.owner_id}`} ${c.text.replace("->", "→")}`))));
};

// The partition that the user has opened.
let chosen = "", asked = ""; // asked is the one whose moves are shown
const showPartition = () => {
  const p = partitions.rows.get(chosen)?.record;
  $("#partition").hidden = !p;
  if (!p) return;
  setText($("#partition-title"), `Partition ${p.partition}`);
  const error = p.show_error && (p.condition.error ?? p.show_error);
  const facts = [["State", p.state], ["Reason", p.condition?.reason], ["Error", error], ["Details", p.condition?.output], ["What to do", p.next],
    ["Owner", p.owner_id && (nameOf(p.owner_id).startsWith("…") ? p.owner_id : [...new Set([nameOf(p.owner_id), p.owner_id])].join(", "))], ["Since", ago(time(p.since))], ["Why this owner", p.reason],
    ["Checkpoint", p.checkpoint ? `${p.checkpoint.sequence_number === undefined ? "an offset" : `sequence:${p.checkpoint.sequence_number}`}${written(p) ? `, ${ago(written(p))} ago` : ""}` : "none"],
    ["Lag", p.lag === undefined ? "" : count(p.lag)], ["Behind", duration(p.lag_seconds)], ["Load", p.load ? `${percent(p.load)} of a member's share` : ""]];
  const list = $("#partition dl"), shown = facts.filter(([, text]) => text);
  while (list.children.length > 2 * shown.length) list.lastChild.remove();
  shown.forEach(([title, text], i) => { // Unchanged facts stay, so that a command can be selected and copied.
    if (list.children.length === 2 * i) list.append(make("dt"), make("dd"));
    const value = make("dd", {}, ...(Array.isArray(text) ? advice(text) : prose(text)));
    setText(list.children[2 * i], title);
    if (!value.isEqualNode(list.children[2 * i + 1])) list.children[2 * i + 1].replaceWith(value);
  });
};
const askMoves = async () => {
  const of = asked = chosen, list = $("#partition .moves");
  list.replaceChildren(make("li", {}, "Loading ..."));
  const show = (...items) => { if (of === chosen) list.replaceChildren(...items); };
  const seconds = 15, signal = AbortSignal.timeout(1000 * seconds);
  try {
    const response = await fetch(`moves?${new URLSearchParams({ group, partition: of })}`, { signal });
    if (!response.ok) throw new Error((await response.text()).trim());
    const { moves } = await response.json();
    if (!moves.length) return show(make("li", {}, "None since etcd's last compaction."));
    show(...moves.reverse().map((m) => make("li", {}, m.time ? make("time", {}, clock(time(m.time))) : "",
      ...prose([m.owner_id || (summary?.job ? "" : "unowned"), m.reason || (m.owner_id ? "" : "released by its owner"), m.error]
        .filter(Boolean).join(": ")))));
  } catch (error) {
    show(make("li", { class: "bad" }, signal.aborted ? `the monitor has not responded within ${seconds} s` : error.message));
  }
};
$("#close").onclick = () => { location.hash = `#/${group}`; };

// The page polls the monitor for its state. It does not hold a connection open, because browsers open only six
// to a host, for all tabs together.
let group = null, polls = 0, latest = "", heard = 0, cut = false, etcdSince = 0, banner = null, dirty = true;
const pollInterval = 100;
const poll = async () => {
  const mine = ++polls;
  latest = "";
  while (mine === polls) {
    try {
      const of = new URLSearchParams(group === null ? {} : { group });
      const response = await fetch(`state?${of}`, { signal: AbortSignal.timeout(12000) });
      if (!response.ok) throw new Error(response.statusText);
      const text = await response.text();
      if (mine !== polls) return;
      const date = Date.parse(response.headers.get("Date")), passed = date - Date.now();
      if (Math.abs(passed) > 2000) ahead = passed; // The header has a resolution of one second.
      heard = Date.now();
      cut = false;
      if (text !== latest) receive(JSON.parse(text), !latest);
      latest = text;
    } catch {
      if (mine === polls) [cut, latest] = [heard > 0, ""];
    }
    requestAnimationFrame(drawIfDirty);
    await new Promise((done) => { setTimeout(done, cut ? 1000 : pollInterval); });
  }
};
const receive = (m, first) => {
  dirty = true;
  etcdSince = time(m.etcd);
  banner = m.banner ?? null;
  if (group === null) return groups.set(m.groups ?? []);
  const all = m.partitions ?? [], changed = m.changes ?? [];
  [summary, rate] = [m.group ?? null, m.rate];
  limit = m.never_stuck ? "never" : duration(m.stuck_after_seconds);
  for (const id of (m.members ?? []).map((member) => member.owner_id)) names.delete(id);
  for (const [id, name] of Object.entries(m.names ?? {})) if (!names.has(id)) names.set(id, name); // Former owners keep their names.
  showFindings($("#findings"), m.findings ?? []);
  members.set(m.members ?? []);
  partitions.set(all);
  for (const id of members.rows.keys()) colourOf(id);
  const began = time(changed[0]?.time) || now(); // Nothing is known about the time before.
  if (first) [past, marks].forEach((spans) => spans.clear());
  for (const c of first ? changed : []) {
    if (c.condition !== undefined) marks.set(c.partition, [...marks.get(c.partition) ?? [], { since: time(c.time), state: c.condition.state }]);
    if (c.previous_owner === undefined) continue; // Not a move.
    if (!past.has(c.partition)) past.set(c.partition, [{ since: c.previous_owner ? 0 : began, owner: c.previous_owner }]);
    past.get(c.partition).push({ since: time(c.time), owner: c.owner_id });
  }
  for (const p of all) {
    noteOwner(p, first, began);
    noteState(p, first);
  }
  for (const id of past.keys()) if (!partitions.rows.has(id)) [past, marks].forEach((spans) => spans.delete(id));
  showChanges(changed);
  if (chosen && asked !== chosen && all.length) askMoves(); // It was chosen before the group had been loaded.
};
const drawIfDirty = () => { if (dirty || cut) draw(); };
const draw = () => {
  dirty = false;
  const old = cut || etcdSince > 0;
  stopped = etcdSince || (cut ? heard + ahead : 0);
  document.body.classList.toggle("old", old);
  $("#live").className = old || banner ? "off" : heard ? "on" : "";
  setText($("#live"), cut ? "disconnected" : old ? "etcd is unreachable" : banner ? "etcd has a problem" : heard ? "live" : "connecting");
  const lost = { what: `Disconnected from the monitor since ${clock(stopped)}. The page shows how it was then.`, do: [{ text: "Reconnecting ..." }] };
  showFindings($("#cut"), cut ? [lost] : banner ? [banner] : []);
  if (!heard) return;
  if (group === null) return groups.draw();
  showSummary();
  members.draw();
  partitions.draw();
  drawStrip();
  showPartition();
};

// Addresses are #/ for all groups, #/NAMESPACE/HUB/GROUP, and #/NAMESPACE/HUB/GROUP/PARTITION.
const route = () => {
  if (location.hash === "#main") return;
  const parts = location.hash.replace(/^#\/?/, "").split("/").filter(Boolean);
  const next = parts.length >= 3 ? parts.slice(0, 3).join("/") : null;
  const before = chosen;
  chosen = parts.length > 3 ? decoded(parts[3]) : "";
  if (next !== group || !polls) {
    group = next;
    $("#groups").hidden = group !== null;
    $("#group").hidden = group === null;
    setText($("#where"), group === null ? "" : ` / ${group}`);
    const [namespace, ...rest] = (group ?? "").split("/").map(decoded);
    $("#group h1").replaceChildren(rest.join(" / "), make("small", {}, namespace));
    document.title = group === null ? "Tenure" : `${group} – Tenure`;
    for (const table of [groups, partitions, members]) table.set([]);
    names.clear();
    colours.clear();
    heard = 0;
    asked = "";
    poll();
    scrollTo(0, 0);
  }
  if (chosen && chosen !== before) {
    if (partitions.rows.size) askMoves();
    showPartition();
    $("#partition").scrollIntoView({ block: "nearest" });
    $("#close").focus({ preventScroll: true });
  } else if (!chosen) {
    $("#partition").hidden = true;
  }
};

addEventListener("hashchange", route);
addEventListener("resize", drawStrip);
addEventListener("keydown", (event) => {
  if (event.target.matches("input") ? event.key !== "Escape" : !["/", "Escape"].includes(event.key)) return;
  if (event.ctrlKey || event.metaKey || event.altKey) return;
  if (event.key === "/") {
    event.preventDefault();
    $(group === null ? "#groups .filter" : "#partitions .filter").focus();
  } else if (event.target.matches("input")) {
    event.target.value = "";
    event.target.dispatchEvent(new Event("input"));
    event.target.blur();
  } else if (chosen) location.hash = `#/${group}`;
  else if (group !== null) location.hash = "#/";
});
setInterval(draw, 1000);
route();
