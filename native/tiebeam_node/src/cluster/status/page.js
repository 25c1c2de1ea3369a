// Keeps the status page up to date. Data from the cluster is inserted as text, never as markup.
"use strict";

// Times are in milliseconds.
const INTERVAL = 2000;
// Requests that scan large tables are repeated after this multiple of their duration, up to a limit.
const BACKOFF = 10;
const STATUS_LIMITS = { interval: 5000, timeout: 10000 };
const SEARCH_LIMITS = { interval: 20000, timeout: 30000 };
const TYPING_DELAY = 250;
// The usage from which a node logs that the store is nearly full.
const STORE_WARNING = 0.8;
const NO_ROWS = { count: 0, list: [] };
const EMPTY = "–";

// ---- Text

const number = (value) => Math.round(value).toLocaleString("en");
const noun = (count, one, many = `${one}s`) => (count === 1 ? one : many);
const plural = (count, one, many) => `${number(count)} ${noun(count, one, many)}`;
const percent = ({ bytes, limit }) => `${Math.floor(100 * bytes / limit)}%`;
const isNearlyFull = (store) => store?.bytes >= STORE_WARNING * store?.limit;
const capitalize = (text) => text.charAt(0).toUpperCase() + text.slice(1);
const shorten = (text, length) => (text.length > length ? `${text.slice(0, length)}…` : text);

function roundTrip(micros) {
  if (micros === null) return EMPTY;
  return micros < 1000 ? `${micros} µs` : `${(micros / 1000).toFixed(1)} ms`;
}

function duration(seconds) {
  const [days, hours, minutes] = [86400, 3600, 60].map((unit) => Math.floor(seconds / unit));
  if (days) return `${days} d ${hours % 24} h`;
  if (hours) return `${hours} h ${minutes % 60} min`;
  return minutes ? `${minutes} min` : `${Math.floor(seconds)} s`;
}

function time(milliseconds) {
  const date = new Date(milliseconds);
  const isToday = date.toDateString() === new Date().toDateString();
  return date.toLocaleString(undefined, {
    dateStyle: isToday ? undefined : "medium", timeStyle: "medium",
  });
}

// ---- Elements

const at = (id) => document.getElementById(id);
const main = document.querySelector("main");

// A run of right-to-left words, which would otherwise reorder the elements of a term around it.
const RTL = "[\\u0590-\\u08ff\\u200f\\ufb1d-\\ufdff\\ufe70-\\ufefc\\u{10800}-\\u{10fff}\\u{1e800}-\\u{1efff}]";
const RTL_RUN = new RegExp(`(${RTL}+(?:[ \\u200c\\u200d]+${RTL}+)*)`, "u");

const isolate = (text) => text.split(RTL_RUN).map((part, index) =>
  (index % 2 ? Object.assign(document.createElement("bdi"), { textContent: part }) : part));

function element(tag, style, ...children) {
  const node = document.createElement(tag);
  if (style) node.className = style;
  node.append(...children.flatMap((child) => (typeof child === "string" ? isolate(child) : child)));
  return node;
}

// Makes a node equal to `next`. It changes only what differs, so that selected text stays selected.
function patch(node, next) {
  if (node.isEqualNode(next)) return;
  if (node.nodeName !== next.nodeName) {
    node.replaceWith(next);
  } else if (node.nodeType === Node.TEXT_NODE) {
    let same = 0;
    while (same < node.length && node.data[same] === next.data[same]) same++;
    node.replaceData(same, node.length, next.data.slice(same));
  } else {
    for (const name of node.getAttributeNames()) {
      if (!next.hasAttribute(name)) node.removeAttribute(name);
    }
    for (const { name, value } of next.attributes) {
      // The content security policy forbids setting this attribute.
      if (name === "style") node.style.cssText = value;
      else node.setAttribute(name, value);
    }
    patchChildren(node, [...next.childNodes]);
  }
}

function patchChildren(parent, children) {
  const shown = [...parent.childNodes];
  children.forEach((next, index) => (shown[index] ? patch(shown[index], next) : parent.append(next)));
  shown.slice(children.length).forEach((extra) => extra.remove());
}

function put(id, text, style) {
  patchChildren(at(id), [...element("span", "", text).childNodes]);
  if (style !== undefined) at(id).className = style;
}

const row = (...cells) => element("tr", "", ...cells);

function cell(content, style = "", note = "") {
  const node = element("td", style, content, note && element("small", "", note));
  node.classList.toggle("empty", content === EMPTY);
  return node;
}

// A narrow screen has no table head, and shows the label instead.
function labelled(label, content, style = "number", note = "") {
  const node = cell(content, `labelled ${style}`, note);
  node.dataset.label = label;
  return node;
}

const nameCell = (name, note) => cell(name, "term name", note);

// Shows rows. Those that stay are recognized by their first cells, and keep their elements.
function update(id, rows) {
  const key = (row) => row.firstChild?.textContent;
  const keys = new Set(rows.map(key));
  const parent = at(id);
  for (const row of [...parent.children]) if (!keys.has(key(row))) row.remove();
  rows.forEach((next, index) => {
    const shown = parent.children[index];
    if (shown && key(shown) === key(next)) patch(shown, next);
    else parent.insertBefore(next, shown ?? null);
  });
  while (parent.children.length > rows.length) parent.lastElementChild.remove();
}

function fill(id, rows, placeholder) {
  const only = () => row(Object.assign(cell(placeholder, "faint placeholder"), { colSpan: 6 }));
  update(id, rows.length || !placeholder ? rows : [only()]);
}

// Fills the card of a list that the node may have truncated. Without a placeholder, an empty card
// is hidden.
function showList(id, { count, list }, toRows, placeholder) {
  if (!placeholder) at(`${id}-card`).hidden = count === 0;
  put(`${id}-note`, count > list.length ? `first ${list.length} of ${number(count)}` : "");
  fill(id, list.flatMap(toRows), placeholder);
}

function showTile(id, value, note, style = "") {
  put(id, value, style);
  put(`${id}-note`, note);
}

// ---- Problems

const STYLES = { error: "bad", warning: "warning" };

const problem = (severity, title, cause) => ({ severity, title, details: [], cause });

const detailLine = ({ subject, reason }) =>
  element("p", "", ...(reason === null ? [subject] : [`${subject}: `, element("code", "", reason)]));

// Tiebeam's own text has its code in backticks.
const markup = (text) =>
  text.split("`").map((part, index) => (index % 2 ? element("code", "", part) : part));

// A load balancer may send the page's requests to a node of 0.3.0, which has only `advice`.
function adviceLines({ cause, remedy, command, advice }) {
  if (cause === undefined) return advice.map((line) => element("p", "", ...markup(line)));
  return [
    cause && element("p", "", `${cause}.`),
    remedy && element("p", "", element("strong", "", ...markup(`${remedy}.`))),
    command && element("p", "", element("code", "command", command)),
  ].filter(Boolean);
}

function showProblems(problems) {
  at("troubles").hidden = problems.length === 0;
  update("troubles", problems.map((shown) => element("li",
    STYLES[shown.severity],
    element("b", "", shown.title),
    element("div", "", ...shown.details.map(detailLine), ...adviceLines(shown)),
  )));
}

// ---- Tiles

function showQuorum(quorum) {
  at("voters-tile").hidden = at("tolerates-tile").hidden = !quorum;
  if (!quorum) return;
  const { alive, needed, expected = 0, tolerates, voters } = quorum;
  const style = alive < needed ? "bad" : alive < Math.max(voters.length, expected) ? "warning" : "";
  showTile("voters", `${alive} of ${voters.length}`, `${noun(voters.length, "voter")} alive`, style);
  const zone = quorum.majority_zone ? `; zone ${quorum.majority_zone} holds a majority` : "";
  const [count, note] = alive < needed
    ? [needed - alive, "more needed for a quorum"]
    : [tolerates, `more ${noun(tolerates, "voter")} may fail${zone}`];
  showTile("tolerates", number(count), note, style);
}

function showWitness(witness) {
  at("witness-tile").hidden = !witness;
  if (!witness) return;
  const { state, lease } = witness;
  const isRunningOut = state === "unavailable" && lease > 0;
  const note = isRunningOut ? `witness; work stops in ${duration(lease / 1000)}` : "witness";
  showTile("witness", state, note, state === "ok" ? "" : lease === 0 ? "bad" : "warning");
}

function showStore(store) {
  at("store-tile").hidden = !store;
  if (!store) return;
  const note = `of the ${number(store.limit / 2 ** 20)} MiB store`;
  showTile("store", percent(store), note, isNearlyFull(store) ? "warning" : "");
}

function showOutbox({ messages, dropped } = { messages: 0, dropped: 0 }) {
  at("outbox-tile").hidden = messages + dropped === 0;
  const note = dropped ? `in the outbox, ${number(dropped)} dropped` : "in the outbox";
  showTile("outbox", number(messages), note, dropped ? "warning" : "");
}

function showTraffic(status, previous) {
  if (!previous?.cluster || previous.node !== status.node || previous.uptime >= status.uptime) {
    showTile("messages", EMPTY, "messages/s");
    return;
  }
  const rate = (key) => Math.max(0, status.cluster.metrics[key] - previous.cluster.metrics[key])
    / (status.uptime - previous.uptime);
  const kilobytes = ((rate("sent_bytes") + rate("received_bytes")) / 1000).toFixed(1);
  showTile("messages", number(rate("sent") + rate("received")), `messages/s, ${kilobytes}\xa0kB/s`);
}

// ---- Tables

const HOSTS = { beam: "BEAM", rust: "Rust", plain: "BEAM, observed" };

function showMembers({ members, leader, term, quorum, store }, own) {
  const count = (status) => members.filter((member) => member.status === status).length;
  const away = ["suspect", "dead"].filter(count).map((status) => `${count(status)}\xa0${status}`);
  const note = [`${noun(count("alive"), "member")} alive`, ...away].join(", ");
  showTile("alive", number(count("alive")), note);
  put("leader", leader ? `leader ${leader}, term ${term}` : store ? "no leader" : "no voters");
  const unlisted = (quorum?.voters ?? [])
    .filter((node) => !members.some((member) => member.node === node))
    .map((node) => ({ node, role: "voter", status: "unknown", round_trip: null }));
  fill("members", [...members, ...unlisted].map((member) => row(
    cell(member.node, member.node === own ? "node own" : "node"),
    cell(member.status, `status ${member.status}`),
    quorum?.lost?.includes(member.node)
      ? cell("lost its data", "role warning")
      : cell(member.role ?? EMPTY, member.role ?? ""),
    cell(HOSTS[member.kind] ?? EMPTY, "role"),
    labelled("zone", member.zone ?? EMPTY, "term"),
    labelled("round trip", roundTrip(member.round_trip)),
  )));
}

const singletonRow = ({ name, state, node, token }) => row(
  nameCell(name), cell(state, state === "active" ? "state" : "state warning"), cell(node, "node"),
  labelled("token", token ?? EMPTY),
);

const lockRow = ({ name, node, token }) =>
  row(nameCell(name), cell(node, "node"), labelled("token", token));

const unownedRow = ({ kind, name, partitions, children }) => row(
  nameCell(name), cell(kind),
  labelled("partitions", partitions ? number(partitions) : EMPTY),
  labelled("stored children", children ? number(children) : EMPTY),
);

function failingName({ kind, name, id, partitions }) {
  if (kind === "child") return nameCell(id, `child of ${name}`);
  if (kind !== "ring") return nameCell(name, kind.replace("_", " "));
  return nameCell(name, id === null ? `${number(partitions)} ring partitions` : `ring partition ${id}`);
}

const failingRow = (work) => row(
  failingName(work), cell(work.reason, "term reason"),
  cell(work.node, "node", work.nodes > 1 ? `and ${plural(work.nodes - 1, "other node")}` : ""),
  labelled("since", time(work.since), ""), labelled("failures", number(work.failures)),
);

const machineRow = ({ name, revision, bytes, lag, reloads, error, error_at, failure }) => row(
  nameCell(name, failure ? "failing" : ""), labelled("revision", revision),
  labelled("size", bytes ? `${number(Math.ceil(bytes / 1024))} KiB` : EMPTY),
  labelled("lag", number(lag)), labelled("reloads", number(reloads)),
  labelled("last error", failure ?? error ?? EMPTY, failure ? "term reason bad" : "term reason",
    error ? `at ${time(error_at)}` : ""),
);

function bar(fraction) {
  const filled = element("div");
  filled.style.width = `${Math.round(100 * fraction)}%`;
  return element("div", "bar", filled);
}

const CORDON_REASONS = {
  operator: "cordoned by an operator",
  no_handoff: "avoided: it has no handoff, so it would drop the states of other nodes",
  unable: "avoided: it is catching up, its disk has stalled or failed, or it is not in the Raft group",
  failing: "avoided for now: children failed on it",
};

function shareCell({ node, state, reason }) {
  const note = (state === "cordoned" && CORDON_REASONS[reason]) || state;
  return cell(node, `node ${state}`, state === "open" ? "" : note);
}

// The kinds of the listed supervisors and rings, by name.
let kinds = new Map();

// A supervisor is a ring, and only the nodes that run it say that it is more. Without a quorum, the
// claims on its partitions outlast those nodes.
function resolveKinds({ placement, unowned }) {
  const resolve = ({ kind, name, nodes }) => {
    if (kind !== "ring" || nodes.some(({ state }) => state !== "absent")) return kind;
    const isSupervisor = nodes.some(({ processes }) => processes > 0)
      || unowned.list.some((work) => work.kind === "supervisor" && work.name === name);
    return isSupervisor ? "supervisor" : kinds.get(name) ?? "supervisor or ring";
  };
  const list = placement.list.map((work) => ({ ...work, kind: resolve(work) }));
  kinds = new Map(list.filter(({ kind }) => kind !== "pool").map(({ name, kind }) => [name, kind]));
  return { ...placement, list };
}

function placementRows({ kind, name, nodes }) {
  const weight = (share) => (kind === "pool" ? share.processes : share.slots);
  const total = nodes.reduce((sum, share) => sum + weight(share), 0) || 1;
  const title = Object.assign(nameCell(name, kind), { rowSpan: nodes.length });
  return nodes.map((share, index) => element("tr", index ? "continued" : "",
    index ? "" : title,
    shareCell(share),
    cell(bar(weight(share) / total)),
    labelled("partitions", kind === "pool" ? EMPTY : number(share.slots)),
    labelled("processes", kind === "ring" ? EMPTY : number(share.processes)),
  ));
}

function showCluster(status, previous) {
  const { cluster } = status;
  main.hidden = !cluster;
  if (!cluster) {
    for (const body of main.querySelectorAll("tbody")) body.replaceChildren();
    return;
  }
  showMembers(cluster, status.node);
  showQuorum(cluster.quorum);
  showWitness(cluster.witness);
  showStore(cluster.store);
  showOutbox(cluster.outbox);
  showTraffic(status, previous);
  showTile("names", number(cluster.names.count), noun(cluster.names.count, "name"));
  showTile("groups", number(cluster.groups), noun(cluster.groups, "group"));
  showList("unowned", cluster.unowned, unownedRow);
  showList("failing", cluster.failing, failingRow);
  showList("placement", resolveKinds(cluster), placementRows, "None");
  showList("singletons", cluster.singletons, singletonRow, "No active singletons");
  showList("locks", cluster.locks, lockRow, "No locks held");
  showList("machines", cluster.state_machines, machineRow);
}

// ---- Requests

// Returns a function that gives the time since this call. The wall clock may be set back, and the
// monotonic clock may stop while the computer sleeps.
function stopwatch() {
  const [wall, monotonic] = [Date.now(), performance.now()];
  return () => Math.max(Date.now() - wall, performance.now() - monotonic);
}

// Returns a reply's JSON, and for how long a cache admits to have held it. Throws an error whose
// message is for the operator.
async function request(path, query, signal) {
  // `fetch` refuses relative URLs if the page's own URL has a user name and password.
  const url = new URL(path, location.origin + location.pathname);
  // Some proxies cache whatever the headers say.
  url.search = new URLSearchParams({ ...query, _: Date.now() });
  let response, body;
  try {
    response = await fetch(url, { signal, cache: "no-store", redirect: "manual" });
    body = await response.text();
  } catch {
    throw new Error(signal.aborted ? "The node does not answer." : "The node cannot be reached.");
  }
  if (response.type === "opaqueredirect" || response.status === 401) {
    throw new Error("Reload the page to log in again.");
  }
  if (!response.ok) {
    const isText = response.headers.get("content-type")?.startsWith("text/plain");
    const text = isText ? shorten(body.trim(), 200) : "";
    throw Object.assign(new Error(`HTTP ${response.status}${text && `: ${text}`}.`), { text });
  }
  return { data: JSON.parse(body), cached: 1000 * Number(response.headers.get("age")) || 0 };
}

// Repeats a request, and tracks the age of the data that is shown.
class Poller {
  // The failure of the latest request, if any.
  error = null;
  // Returns the age of the data. `null` without data.
  age = null;
  #interval = INTERVAL;
  #lastDuration = 0;
  #timer;
  #abort;

  // `load(signal)` fetches and shows the data. It returns how old the data was at its request, or
  // `null` if it has shown nothing.
  constructor(limits, load) {
    Object.assign(this, { limits, load });
  }

  // Whether a request has failed, or two replies are missing.
  get isStale() {
    return this.error !== null || this.age?.() > 2 * this.#interval + INTERVAL;
  }

  // Abandons any request in flight, and sends the next one after `delay`.
  restart(delay = 0) {
    this.#abort?.abort();
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => this.#run(), delay);
  }

  async #run() {
    const abort = this.#abort = new AbortController();
    const elapsed = stopwatch();
    let hasTimedOut = false;
    this.#timer = setTimeout(() => {
      hasTimedOut = true;
      abort.abort();
    }, this.limits.timeout);
    try {
      const age = await this.load(abort.signal);
      if (age !== null) {
        this.age = () => age + elapsed();
        this.error = null;
        // One slow reply may have waited for a frozen node. Two in a row mean large tables.
        const backoff = BACKOFF * Math.min(this.#lastDuration, elapsed());
        this.#interval = Math.min(Math.max(backoff, INTERVAL), this.limits.interval);
        this.#lastDuration = elapsed();
      }
    } catch (error) {
      if (abort.signal.aborted && !hasTimedOut) return;
      // Only `request` throws a plain `Error`.
      this.error = error.name === "Error" ? error.message : "The reply is not from a Tiebeam node.";
      if (error.name !== "Error") console.error(error);
    }
    // After a single slow reply, the data is already due for renewal.
    const isLate = this.error === null && this.#interval === INTERVAL && elapsed() > INTERVAL;
    this.restart(isLate ? 0 : this.#interval);
    showFreshness();
  }
}

// ---- Status

// The latest status, and its problems.
let latest = null;
let problems = [];
// Identifies the recent replies. A node's uptime never repeats, so a repeated reply is a cache's.
let stamps = [];

function showStatus(status) {
  put("node", status.node);
  put("about", [
    `${status.connected.length} connected`,
    plural(status.processes, "process", "processes"),
    `up ${duration(status.uptime)}`,
    `Tiebeam ${status.version}`,
  ].join(" · "));
  showCluster(status, latest);
  showProblems(problems = status.problems);
  latest = status;
}

// `Tiebeam.Plug` answers so while its cluster is stopped.
function showStopped(text) {
  latest = { node: latest?.node, cluster: null };
  put("about", "");
  showCluster(latest);
  showProblems(problems = [problem("error", "Cluster not running", capitalize(text))]);
}

const statusPoller = new Poller(STATUS_LIMITS, async (signal) => {
  let reply;
  try {
    reply = await request("status", {}, signal);
  } catch (error) {
    if (!/^the cluster .* is not running on this node$/.test(error.text)) throw error;
    showStopped(error.text);
    return 0;
  }
  const { data, cached } = reply;
  const stamp = `${data.node} ${data.uptime.toString()}`;
  if (stamps.includes(stamp)) throw new Error("A proxy answers from its cache.");
  stamps = [stamp, ...stamps.slice(0, 99)];
  showStatus(data);
  return cached + (data.cluster?.overdue ?? 0);
});

const ICON_COLORS = { good: "#2e9960", warning: "#d99a1b", bad: "#d6402f" };

// The tab shows the state too, and is all that shows of a hidden page.
function showState(style, headline, more) {
  at("state").className = style;
  put("headline", headline);
  put("more", more);
  document.title = [headline + more, latest?.node, "Tiebeam"].filter(Boolean).join(" · ");
  const icon = "data:image/svg+xml," + encodeURIComponent(
    `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 16 16">
    <circle cx="8" cy="8" r="6" fill="${ICON_COLORS[style]}"/></svg>`);
  if (at("icon").href !== icon) at("icon").href = icon;
}

function staleCause() {
  if (statusPoller.error) return statusPoller.error;
  return latest?.cluster?.overdue > INTERVAL
    ? "The node answers, but its view of the cluster has stopped updating."
    : "Waiting for the node.";
}

function showFreshness() {
  const { isStale, age } = statusPoller;
  const old = age && duration(age() / 1000);
  main.classList.toggle("stale", isStale);
  at("stale").hidden = !isStale;
  put("stale-age", !isStale ? "" : age ? `This data is ${old} old.` : "No data yet.");
  put("stale-cause", isStale ? staleCause() : "");
  put("age", age ? `updated ${old} ago` : "");
  const [first, ...rest] = problems;
  if (isStale) showState("bad", age ? "Stale" : "No data", first ? ` · last seen: ${first.title}` : "");
  else if (first) showState(STYLES[first.severity], first.title, rest.length ? ` +${rest.length} more` : "");
  else if (age) showState("good", "Healthy", "");
  showSearchNote();
}

// ---- Search

let page = 1;
// The results that are shown, or `null` if they are of another search.
let results = null;

function showSearchNote() {
  const { isStale, age, error } = searchPoller;
  const pages = results?.pages > 1 ? `, page ${results.page} of ${number(results.pages)}` : "";
  const found = results ? `${number(results.count)} found${pages}` : "searching";
  const note = results && isStale ? `${found}, ${duration(age() / 1000)} ago` : found;
  put("registry-note", error ? `${note}. ${error}` : note, isStale ? "warning" : "");
  at("registry-card").classList.toggle("stale", isStale);
}

function resultRow({ kind = "name", name, scope, node, reason }) {
  const isDown = reason || kind === "failing" || kind === "unowned";
  return row(
    cell(name, "term name", reason ? element("span", "term", reason) : ""),
    cell(kind === "unowned" ? "no owner" : kind.replace("_", " "), isDown ? "bad" : ""),
    labelled("in", scope ?? EMPTY, "term"), cell(node ?? EMPTY, "node"),
  );
}

function showResults(found) {
  fill("registry", found.list.map(resultRow), at("search").value.trim() ? "Nothing matches" : "None");
  results = found;
  page = found.page;
  at("pager").hidden = found.pages <= 1;
  // A disabled button would drop the keyboard's focus.
  at("previous").setAttribute("aria-disabled", page <= 1);
  at("next").setAttribute("aria-disabled", page >= found.pages);
}

const searchPoller = new Poller(SEARCH_LIMITS, async (signal) => {
  if (document.hidden) return null;
  const { data, cached } = await request("names", { search: at("search").value, page }, signal);
  // A node without a cluster has no names.
  showResults(data ?? { ...NO_ROWS, page: 1, pages: 1 });
  return cached;
});

// Results appear right below the search. Without a search, the names are the last card.
function search(delay) {
  const isSearching = at("search").value.trim() !== "";
  put("registry-heading", isSearching ? "Search results" : "Names");
  if (isSearching) at("search").after(at("registry-card"));
  else main.append(at("registry-card"));
  page = 1;
  results = null;
  fill("registry", []);
  at("pager").hidden = true;
  showSearchNote();
  searchPoller.restart(delay);
}

// The fragment holds the search, so that it can be bookmarked.
function followFragment() {
  at("search").value = new URLSearchParams(location.hash.slice(1)).get("search") ?? "";
  search(0);
}

// ---- Start

function refresh() {
  showFreshness();
  statusPoller.restart();
  searchPoller.restart();
}

at("search").addEventListener("input", () => {
  search(TYPING_DELAY);
  history.replaceState(null, "", `#${new URLSearchParams({ search: at("search").value })}`);
});
for (const [id, step] of [["previous", -1], ["next", 1]]) {
  at(id).addEventListener("click", () => {
    if (at(id).getAttribute("aria-disabled") === "true") return;
    page = Math.max(1, page + step);
    searchPoller.restart();
  });
}
addEventListener("hashchange", followFragment);
addEventListener("online", refresh);
document.addEventListener("visibilitychange", () => document.hidden || refresh());
document.addEventListener("resume", refresh);
// A browser may freeze a hidden tab, whose title then stays as it is.
document.addEventListener("freeze", () => {
  statusPoller.error = "The browser has paused this tab.";
  showFreshness();
});

setInterval(showFreshness, 500);
followFragment();
statusPoller.restart();
