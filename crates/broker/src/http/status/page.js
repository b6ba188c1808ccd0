// Polls the broker's JSON and draws the status page. Clients choose the names in it, so they only ever become text nodes.
"use strict";
const RANGES = { "10m": "10 min", "1h": "1 hour", "24h": "24 hours", "7d": "7 days" };
const POLL_MS = 2000;
// Topics and lag cost the broker a scan, so they are fetched only at every few polls.
const SCAN_EVERY = 3;
const $ = id => document.getElementById(id);

// --- formatting ---

function size(bytes) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
  let unit = 0;
  for (; bytes >= 1024 && unit < units.length - 1; unit++) bytes /= 1024;
  return `${unit === 0 || Number.isInteger(bytes) ? Math.round(bytes) : bytes.toFixed(1)} ${units[unit]}`;
}
const count = n => Math.round(n).toLocaleString("en");
const plural = (n, noun) => `${count(n)} ${noun}${n === 1 ? "" : "s"}`;
const duration = s => s < 1 ? `${Math.round(s * 1000)} ms` : s < 120 ? `${Math.floor(s)} s` : s < 7200 ? `${Math.floor(s / 60)} min` :
  s < 172800 ? `${Math.floor(s / 3600)} h` : `${Math.floor(s / 86400)} days`;
const day = ms => new Date(ms).toLocaleDateString("en", { month: "short", day: "numeric" });
const clock = ms => new Date(ms).toLocaleTimeString("en-GB");
const moment = ms => `${day(ms)} ${clock(ms)}`;
const ago = (ms, nowMs) => `${duration(Math.max(1, (nowMs - ms) / 1000))} ago`;

// --- elements ---

function element(tag, className, ...children) {
  const made = document.createElement(tag);
  if (className) made.className = className;
  made.append(...children);
  return made;
}
const span = (className, ...children) => element("span", className, ...children);

// Control and formatting characters are spelled out: they could hide or reorder the rest of a name.
function name(text, whenEmpty = "–") {
  if (!text) return span("soft", text === null ? "hidden" : whenEmpty);
  const spelled = char => `⟨U+${char.codePointAt(0).toString(16).toUpperCase().padStart(4, "0")}⟩`;
  const shown = text.replace(/[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu, spelled);
  // Only a long name wraps when its table lacks room.
  return element("bdi", shown.length > 18 ? "long" : "", shown);
}

function withBar(text, value, whole) {
  const fill = element("i", "");
  fill.style.width = `${whole > 0 ? Math.min(100, 100 * value / whole) : 0}%`;
  return span("", text, span("bar", fill));
}

const textColumn = (title, cell) => ({ title, cell, className: "" });
const numberColumn = (title, cell) => ({ title, cell, className: "number" });
const proseColumn = (title, cell) => ({ title, cell, className: "prose" });

// The first column names the row and the second has its main figure, because a phone shows no more without scrolling.
function drawTable(id, rows, columns, whenEmpty = "None.") {
  const selection = getSelection();
  // Replacing the rows would drop a selection that the operator is about to copy.
  if (!selection.isCollapsed && $(id).contains(selection.anchorNode)) return;
  const line = (tag, content) => element("tr", "", ...columns.map(column => element(tag, column.className, content(column))));
  $(id).replaceChildren(...(rows.length === 0 ? [element("tr", "", element("td", "empty", whenEmpty))] : [
    element("thead", "", line("th", column => column.title)),
    element("tbody", "", ...rows.map(row => line("td", column => column.cell(row)))),
  ]));
}

function drawNote(id, ...sentences) {
  $(id).textContent = sentences.filter(Boolean).join(" ");
}

// --- the chart ---

let shownHistory = null;
let pointerX = null;

function shape(tag, attributes, text = "") {
  const made = document.createElementNS($("chart").namespaceURI, tag);
  for (const [key, value] of Object.entries(attributes)) made.setAttribute(key, value);
  made.textContent = text;
  return made;
}

// Round local times, about `most` of them.
function timeTicks(startMs, endMs, most) {
  const steps = [1, 2, 5, 10, 15, 30, 120, 240, 360, 720, 1440, 2880].map(minutes => minutes * 60000);
  const stepMs = steps.find(step => (endMs - startMs) / step <= most) ?? steps.at(-1);
  const zoneMs = new Date(endMs).getTimezoneOffset() * 60000;
  const ticks = [];
  for (let ms = Math.ceil((startMs - zoneMs) / stepMs) * stepMs + zoneMs; ms <= endMs; ms += stepMs) {
    ticks.push([ms, stepMs >= 86400000 ? day(ms) : clock(ms).slice(0, 5)]);
  }
  return ticks;
}

function drawChart() {
  if (!shownHistory) return;
  const { now_ms: endMs, range_seconds, step_seconds, budget_bytes: budget } = shownHistory;
  const startMs = endMs - range_seconds * 1000, stepMs = step_seconds * 1000;
  const points = shownHistory.points.rows.map(([ms, anonymous, leased, request, waiting]) => ({ ms, anonymous, leased, request, waiting }));
  const left = 62, right = $("chart").clientWidth - 4, top = 14, bottom = 196, stripTop = 218, stripBottom = 266;
  const most = key => Math.max(0, ...points.map(point => point[key]));
  const x = ms => left + (right - left) * Math.max(0, ms - startMs) / (endMs - startMs);
  const ceiling = Math.max(budget, most("anonymous"), most("leased")), largest = most("request");
  const y = bytes => bottom - (bottom - top) * bytes / ceiling;
  const path = (className, d) => shape("path", { class: className, d });
  const label = (atX, atY, anchor, text) => shape("text", { x: atX, y: atY, "text-anchor": anchor }, text);
  const level = (className, atY, text) => [path(className, `M${left} ${atY}H${right}`), label(left - 8, atY + 4, "end", text)];
  const width = Math.max(2, (right - left) * step_seconds / range_seconds);
  const column = (point, from, to) => `M${Math.min(x(point.ms), right - width)} ${from}h${width}V${to}h${-width}Z`;

  // Where samples are missing, the line has a gap.
  const runs = [];
  points.forEach((point, index) => {
    if (index === 0 || point.ms - points[index - 1].ms > 1.5 * stepMs) runs.push([]);
    runs.at(-1).push(point);
  });
  const trace = (run, key) => run.map(point => `${x(point.ms)} ${y(point[key])}`).join("L") + `H${x(Math.min(endMs, run.at(-1).ms + stepMs))}`;
  const line = key => path(key, runs.map(run => `M${trace(run, key)}`).join(""));
  const ticks = timeTicks(startMs, endMs, (right - left) / 80).filter(([ms]) => x(ms) < right - 16);
  const pointed = pointerX === null ? null : points.findLast(point => x(point.ms) <= pointerX);

  $("chart").replaceChildren(
    ...[0, 0.25, 0.5, 0.75].flatMap(part => level("grid", y(budget * part), size(budget * part))),
    ...level("grid", stripBottom, "0 B"), ...level("grid", stripTop, largest ? size(largest) : ""),
    ...ticks.flatMap(([ms, text]) => [path("grid", `M${x(ms)} ${stripBottom}v4`), label(x(ms), stripBottom + 17, "middle", text)]),
    path("waiting", points.filter(point => point.waiting).map(point => column(point, top, bottom)).join("")),
    path("area", runs.map(run => `M${x(run[0].ms)} ${bottom}L${trace(run, "anonymous")}V${bottom}Z`).join("")),
    line("leased"), line("anonymous"), ...level("budget", y(budget), size(budget)),
    path("request", points.filter(point => point.request).map(point =>
      column(point, stripBottom - Math.max(1, (stripBottom - stripTop) * point.request / largest), stripBottom)).join("")),
    ...(pointed ? [path("cursor", `M${x(pointed.ms)} ${top}V${stripBottom}`)] : []),
  );
  const figures = of => `anonymous ${size(of("anonymous"))}, leased ${size(of("leased"))}, ` +
    `largest request ${of("request") ? size(of("request")) : "below 1 KiB"}${of("waiting") ? "; requests waited for memory" : ""}.`;
  $("readout").textContent = pointed ? `${moment(pointed.ms)}: ${figures(key => pointed[key])}` :
    `Maximum in this range: ${figures(most)} Each point is the maximum of ${duration(step_seconds)}.`;
}

// --- sections ---

let namesShown = false;
let previous = null;

function drawHealth(health) {
  const [text, className] = { ok: ["Healthy", "good"], degraded: ["Degraded", "warn"] }[health.status] ?? ["Failed", "bad"];
  Object.assign($("state"), { textContent: text, className: `pill ${className}` });
  $("identity").textContent = `Broker ${health.node_id} · version ${health.version} · up ${duration(health.uptime_seconds)}`;
  document.title = `weir broker ${health.node_id}`;
}

function drawListeners({ listeners }) {
  const shown = listeners.rows.filter(row => row.address).map(row => `${row.address} (${row.name})`);
  drawNote("listeners", shown.length && `Clients connect to ${shown.join(", ")}.`);
}

function drawMemory(memory) {
  $("now").textContent = size(memory.process.anonymous);
  $("limit").textContent = `${size(memory.limit)} (${Math.round(100 * memory.process.anonymous / memory.limit)}%)`;
  const { planned, page_cache, limit, limit_of } = memory.container;
  Object.assign($("container"), {
    textContent: limit === null ? "" : `Limit of ${limit_of}: ${size(limit)}; the plan needs ${size(planned)}, plus ${size(page_cache)} of page cache`,
    className: limit !== null && planned > limit ? "bad" : "soft",
  });
  $("peak").textContent = size(memory.process.anonymous_peak);
  const seconds = previous ? memory.uptime - previous.uptime : 0;
  const rate = (key, format) => seconds > 0 ? `${format(Math.max(0, memory.traffic[key] - previous.traffic[key]) / seconds)}/s` : "–";
  const { open, refused, stalled } = memory.connections;
  $("tiles").replaceChildren(...[
    [rate("bytes_in", size), "Bytes in"], [rate("bytes_out", size), "Bytes out"], [rate("messages_in", count), "Records in"],
    [rate("requests", count), "Requests"], [count(open), "Connections"], [count(refused + stalled), "Refused or stalled"],
  ].map(([value, title]) => element("div", "card", element("b", "", value), span("small", title))));
  previous = memory;

  const sizes = (...titles) => titles.map(title => numberColumn(title, row => size(row[title.toLowerCase()])));
  const used = numberColumn("Used", row => withBar(size(row.used), row.used, row.limit));
  const { pool } = memory;
  const shared = { name: "shared pool", used: pool.used, peak: pool.peak, reserve: 0, borrowed: pool.used, limit: pool.bytes };
  drawTable("pool", [...pool.uses, shared], [textColumn("Use", row => row.name), used, ...sizes("Peak", "Reserve", "Borrowed", "Limit")]);
  const budgets = memory.budgets.filter(budget => budget.name.includes("/"));
  drawTable("budgets", budgets, [
    textColumn("Budget", row => row.name), used, ...sizes("Peak", "Limit"),
    numberColumn("Waiting now", row => span(row.waiters ? "warn" : "", count(row.waiters))),
    numberColumn("Waits", row => count(row.waited)), numberColumn("Time with waiters", row => duration(row.dry)),
  ]);
  drawTable("leases", budgets.flatMap(budget => budget.oldest.map(lease => ({ ...lease, budget: budget.name }))), [
    textColumn("Budget", row => row.budget), ...sizes("Bytes"), textColumn("Holder", row => row.what),
    textColumn("Address", row => name(namesShown ? row.peer ?? "" : null)), numberColumn("Age", row => duration(row.age)),
  ]);
  drawTable("plan", [...memory.plan.terms, { name: "total", bytes: memory.plan.sum, reason: "", property: "" }], [
    textColumn("Term", row => row.name), ...sizes("Bytes"), textColumn("Reason", row => row.reason), textColumn("Property", row => row.property),
  ]);
  const reached = Object.entries(memory.limits_reached).filter(([, times]) => times > 0);
  $("limit-count").textContent = reached.length || "none";
  drawTable("limits", reached, [textColumn("Property", row => row[0]), numberColumn("Times since startup", row => count(row[1]))]);
}

function drawRequests(requests) {
  namesShown = requests.names_shown;
  $("hidden-names").hidden = namesShown;
  const isSampled = row => row.count_min_bytes < requests.sampled_below_bytes;
  const columns = rows => [
    textColumn("Client id", row => name(row.client_id)),
    numberColumn("Largest request", row => withBar(size(row.request_bytes), row.request_bytes, rows[0].request_bytes)),
    textColumn("Topic", row => name(row.topic)),
    textColumn("Source", row => span("", name(row.address), ...(row.principal && row.principal !== "User:ANONYMOUS" ? [name(row.principal)] : []))),
    textColumn("API", row => row.api ?? "unknown"), numberColumn("Largest batch", row => row.batch_bytes === null ? "–" : size(row.batch_bytes)),
    proseColumn("Largest at", row => moment(row.largest_at_ms)),
    textColumn("Count", row => span("", count(row.count) + (isSampled(row) ? "+" : ""), span("soft", ` of ≥ ${size(row.count_min_bytes)}`))),
    textColumn("Last", row => ago(row.last_at_ms, requests.now_ms)),
  ];
  const reasons = { oversized: "Above socket.request.max.bytes", no_memory: "No memory", interrupted: "Connection closed" };
  const reason = proseColumn("Reason", row => span("bad", reasons[row.outcome] ?? row.error ?? row.outcome));
  const { received, failed } = requests, since = moment(requests.since_ms);
  const cut = list => list.truncated && "Truncated: senders of smaller requests are not shown.";
  drawTable("received", received.rows, columns(received.rows), `No request of ${size(requests.min_bytes)} or more.`);
  drawNote("received-note", `Since ${since}. A request is listed under the topic of its largest batch.`,
    received.rows.some(isSampled) && `Requests below ${size(requests.sampled_below_bytes)} are sampled, so a count with + is a lower bound.`,
    cut(received));
  drawTable("failed", failed.rows, columns(failed.rows).toSpliced(2, 0, reason), `None since ${since}.`);
  drawNote("failed-note", cut(failed));
}

function drawLag(lag) {
  const { rows, truncated } = lag.lag;
  const total = row => row.lag === null ? span("soft", "unknown") : withBar((row.unknown_partitions ? "≥ " : "") + count(row.lag), row.lag, rows[0].lag);
  drawTable("lag", rows, [
    textColumn("Group", row => name(row.group, "(empty)")), numberColumn("Lag", total), textColumn("Topic", row => name(row.topic)),
    textColumn("State", row => span(row.state === "Stable" ? "good" : row.state === "Empty" ? "soft" : "warn", row.state)),
    numberColumn("Members", row => count(row.members)),
    numberColumn("Partitions", row => count(row.partitions) + (row.unknown_partitions ? ` (${count(row.unknown_partitions)} unknown)` : "")),
    numberColumn("Largest partition lag", row => row.max_partition_lag === null ? "–" : count(row.max_partition_lag)),
    numberColumn("Last commit", row => ago(row.last_commit_ms, lag.now_ms)),
  ], "No group has committed offsets on this broker.");
  drawNote("lag-note", "Lag is the high watermark minus the committed offset.",
    truncated && `Truncated: showing the ${count(rows.length)} largest of ${plural(lag.total, "row")}.`,
    lag.cluster_member && "Only groups that this broker coordinates are listed.",
    lag.unknown_partitions && `Lag is unknown for ${plural(lag.unknown_partitions, "committed offset")} in partitions whose leader has not responded.`,
    lag.unloaded_coordinator_partitions &&
      `Groups are missing: ${plural(lag.unloaded_coordinator_partitions, "partition")} of __consumer_offsets not loaded.`);
}

function drawTopics(topics) {
  const { rows, truncated } = topics.topics;
  drawTable("topics", rows, [
    textColumn("Topic", row => span(row.internal ? "soft" : "", name(row.topic))),
    numberColumn("Size on disk", row => withBar(size(row.size_bytes), row.size_bytes, rows[0].size_bytes)),
    numberColumn("Partitions", row => count(row.partitions)),
    ...(topics.cluster_member ? [
      numberColumn("Led here", row => count(row.led_partitions)),
      numberColumn("Under-replicated", row => span(row.under_replicated_partitions ? "bad" : "", count(row.under_replicated_partitions))),
    ] : []),
    numberColumn("Records in", row => count(row.messages_in)), numberColumn("Bytes in", row => size(row.bytes_in)),
    numberColumn("Bytes out", row => size(row.bytes_out)),
    numberColumn("Bytes rejected", row => span(row.bytes_rejected ? "bad" : "", size(row.bytes_rejected))),
  ], "No topics.");
  drawNote("topics-note", `${plural(topics.total, "topic")} with ${size(topics.total_size_bytes)} on this broker's disks.`,
    "Traffic is this broker's, since startup.", truncated && `Truncated: showing the ${count(rows.length)} largest.`);
}

function drawDisks(disks) {
  const { rows, truncated } = disks.log_dirs;
  const known = cell => row => row.capacity_bytes ? cell(row, row.capacity_bytes - row.free_bytes) : span("soft", "unknown");
  drawTable("disks", rows, [
    textColumn("Log directory", row => name(row.path)),
    numberColumn("Free", known(row => span(row.free_bytes < row.capacity_bytes / 10 ? "bad" : "", size(row.free_bytes)))),
    textColumn("State", row => row.online ? span("good", "Online") : span("bad", "Offline")),
    numberColumn("Used", known((row, used) => withBar(`${Math.round(100 * used / row.capacity_bytes)}%`, used, row.capacity_bytes))),
    numberColumn("Capacity", known(row => size(row.capacity_bytes))),
  ]);
  drawNote("disks-note", "The figures are those of the whole file system.", truncated && `Truncated: showing ${rows.length} of ${disks.total}.`);
}

function drawWaits({ waits }) {
  drawTable("waits", waits.rows, [
    textColumn("Queue or budget", row => row.name),
    numberColumn("Waiting now", row => span(row.waiters ? "bad" : "", count(row.waiters))),
    numberColumn("Waits since startup", row => count(row.waits)), numberColumn("Total time", row => duration(row.seconds)),
    textColumn("Meaning", row => row.description),
  ], "Nothing has waited since startup.");
}

// --- polling ---

async function load(path, okStatuses = [200]) {
  const response = await fetch(path, { cache: "no-store", signal: AbortSignal.timeout(15000) });
  if (!okStatuses.includes(response.status)) throw new Error(`/${path} returned status ${response.status}`);
  return response.json();
}

// The range in the URL; without one, an hour, or ten minutes on a broker that has just started.
function chooseRange(uptimeSeconds) {
  const asked = location.hash.slice(1);
  const range = Object.hasOwn(RANGES, asked) ? asked : uptimeSeconds < 600 ? "10m" : "1h";
  for (const button of $("ranges").children) button.setAttribute("aria-pressed", button.value === range);
  for (const route of ["history", "requests"]) $(`${route}-json`).href = `status/${route}?range=${range}`;
  return range;
}

let updatedMs = null;

// One request at a time: the listener has few connections, and shares them with probes and scrapers.
async function refresh(scans) {
  const health = await load("health", [200, 503]);
  const range = chooseRange(health.uptime_seconds);
  shownHistory = await load(`status/history?range=${range}`);
  drawChart();
  drawRequests(await load(`status/requests?range=${range}`));
  drawWaits(await load("status/waits"));
  drawMemory(await load("memory"));
  if (scans) {
    drawLag(await load("status/lag"));
    drawTopics(await load("status/topics"));
    drawDisks(await load("status/disks"));
    drawListeners(await load("status/listeners"));
  }
  drawHealth(health);
  updatedMs = Date.now();
  $("offline").hidden = true;
}

let wake = () => {};

async function poll() {
  for (let round = 0; ; round++) {
    const hash = location.hash;
    try {
      if (!document.hidden || updatedMs === null) await refresh(round % SCAN_EVERY === 0 || !$("offline").hidden);
    } catch (error) {
      Object.assign($("state"), { textContent: "No response", className: "pill bad" });
      const stale = updatedMs === null ? "" : ` The figures below are from ${moment(updatedMs)}.`;
      Object.assign($("offline"), { hidden: false, textContent: `Cannot update the page (${error.message}).${stale}` });
    }
    if (hash === location.hash) await new Promise(resolve => setTimeout(wake = resolve, POLL_MS));
  }
}

$("ranges").append(...Object.entries(RANGES).map(([value, title]) =>
  Object.assign(element("button", "", title), { value, onclick: () => { location.hash = value; } })));
$("chart").onpointermove = event => { pointerX = event.clientX - $("chart").getBoundingClientRect().left; drawChart(); };
$("chart").onpointerleave = () => { pointerX = null; drawChart(); };
addEventListener("resize", drawChart);
addEventListener("hashchange", () => wake());
document.addEventListener("visibilitychange", () => wake());
poll();
