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
// How many names a trouble lists, and how many characters of each. The tables have the rest.
const EXAMPLES = 3;
const EXAMPLE_LENGTH = 80;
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

function examples(names) {
  const listed = names.slice(0, EXAMPLES).map((name) => shorten(name, EXAMPLE_LENGTH)).join(", ");
  return names.length > EXAMPLES ? `${listed} and others` : listed;
}

// ---- Elements

const at = (id) => document.getElementById(id);
const main = document.querySelector("main");

function put(id, text, style) {
  if (at(id).textContent !== text) at(id).textContent = text;
  if (style !== undefined) at(id).className = style;
}

function element(tag, style, ...children) {
  const node = document.createElement(tag);
  if (style) node.className = style;
  node.append(...children);
  return node;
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

// Replaces only the children that changed, so that selected text stays selected.
function update(id, children) {
  const shown = [...at(id).children];
  children.forEach((next, index) => {
    if (!shown[index]) at(id).append(next);
    else if (!shown[index].isEqualNode(next)) shown[index].replaceWith(next);
  });
  shown.slice(children.length).forEach((extra) => extra.remove());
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

// ---- Troubles

const bad = (title, ...lines) => ({ style: "bad", title, lines });
const warning = (title, ...lines) => ({ style: "warning", title, lines });

// Formats the node's own advice: a line per sentence, with `code`, and with warnings in bold.
function advice(text) {
  return text.split(/\. (?=\S)/).map((sentence) => {
    const parts = `${sentence}.`.split("`")
      .map((part, index) => (index % 2 ? element("code", "", part) : part));
    return element(sentence.startsWith("Do not") ? "strong" : "span", "", ...parts);
  });
}

const failedChecks = ({ health }) => health.troubles ?? (health.trouble ? [health.trouble] : []);

// A node without the Raft log does not know the voters, but its check can tell.
const isQuorumLost = (cluster) => (cluster.quorum
  ? cluster.quorum.alive < cluster.quorum.needed
  : failedChecks(cluster).some((failure) => failure.startsWith("sees no quorum")));

function raftTrouble(cluster) {
  const { quorum, leader, unavailable } = cluster;
  const remedy = unavailable
    ? advice(`Singletons, locks and writes are unavailable: ${unavailable}`)
    : [];
  if (isQuorumLost(cluster)) return bad("Quorum lost", ...remedy);
  return (unavailable || (quorum && !leader))
    && warning(leader ? "Raft group unavailable" : "No leader", ...remedy);
}

// A check's failure is a phrase that follows the node, apart from a few whole sentences.
const explain = (failure) =>
  advice(/^(no|these|a) /.test(failure) ? capitalize(failure) : `This node ${failure}`);

function checkTroubles({ cluster, waits }) {
  const failures = failedChecks(cluster);
  const isNews = (failure) => !(isQuorumLost(cluster) && failure.includes("no leader"));
  // The second line of `waits` repeats `unavailable`.
  const wait = waits?.split("\n")[0];
  return [
    ...failures.filter(isNews).map((failure) => bad("Unhealthy", ...explain(failure))),
    wait && isNews(wait) && !failures.includes(wait) && warning("Not ready", ...explain(wait)),
  ];
}

// The singular and the plural of each kind of failing work.
const WORK = {
  singleton: ["singleton", "singletons"],
  pool: ["pool worker", "pool workers"],
  ring: ["ring partition", "ring partitions"],
  child: ["child", "children"],
};

const failingWork = (work) => ({ kind: "child", name: work.supervisor, ...work });

function failingTroubles({ count, list }) {
  const rows = list.map(failingWork);
  return Object.entries(WORK).flatMap(([kind, [one, many]]) => {
    const own = rows.filter((work) => work.kind === kind);
    if (own.length === 0) return [];
    // The same work may fail on several nodes.
    const listed = new Set(own.map(({ name, id }) => JSON.stringify([name, id]))).size;
    const unlisted = kind === rows.at(-1).kind ? count - rows.length : 0;
    // Children are last, so only their number is known beyond the list.
    const amount = unlisted && kind !== "child"
      ? `${listed} or more ${many}`
      : plural(listed + unlisted, one, many);
    const names = examples([...new Set(own.map(({ name }) => name))]);
    const reason = element("code", "", shorten(own[0].reason.replace(/\s+/g, " "), EXAMPLE_LENGTH));
    const subject = `${kind === "singleton" ? "" : "In "}${names}${listed > 1 ? ", such as" : ":"} `;
    return [bad(`${amount} failing`, element("span", "", subject, reason))];
  });
}

function unownedTrouble({ count, list }) {
  const name = ({ kind, name }) => `${kind} ${name}`;
  const children = list.reduce((sum, work) => sum + (work.children ?? 0), 0);
  const stored = plural(children, "stored child runs", "stored children run");
  return count > 0 && bad(
    "Work without an owner",
    `${capitalize(examples(list.map(name)))}${children ? `: ${stored} nowhere` : ""}.`,
    "Start it on a node, or check that its nodes are up, have a quorum, and are not all drained, "
      + "cordoned or excluded.",
  );
}

function singletonTrouble({ list }) {
  const halted = list.filter(({ state }) => state !== "active");
  return halted.length > 0 && bad(
    `${plural(halted.length, "singleton")} not active`,
    `${examples(halted.map(({ name, state }) => `${name} (${state})`))}.`,
  );
}

function voterTroubles({ quorum, members }) {
  if (!quorum) return [];
  const { alive, needed, voters, lost = [] } = quorum;
  const isAlive = (node) =>
    members.some((member) => member.node === node && member.status === "alive");
  const down = voters.filter((node) => !isAlive(node) && !lost.includes(node));
  const missing = voters.length - alive - lost.length;
  return [
    lost.length > 0 && warning(
      `${plural(lost.length, "voter")} restarted without data`,
      `${examples(lost)}. A node that has lost its data does not vote, although it is alive.`,
      alive < needed
        ? "Only a leader can grant a new vote, so follow the advice for the lost quorum."
        : "Stop no other voter until it votes again. If that does not happen soon, see “Replacing "
          + "a voter” in the Recovery guide.",
    ),
    alive >= needed && missing > 0 && warning(
      `Degraded: ${plural(missing, "voter")} down`,
      down.length > 0 && `${examples(down)}.`,
      "Bring the voters back, or repair the network, before you stop another one.",
    ),
  ];
}

function nodeTroubles({ members, placement, store, witness }) {
  // Dead members stay listed for a long time, so only suspects count here.
  const suspects = members.filter(({ status }) => status === "suspect").map(({ node }) => node);
  const avoided = [...new Set(placement.list.flatMap(({ nodes }) => nodes)
    .filter(({ reason }) => reason && reason !== "operator").map(({ node }) => node))];
  return [
    witness?.error && warning("Witness unavailable", shorten(witness.error, 300)),
    isNearlyFull(store)
      && warning(`Store ${percent(store)} full`, "Writes fail once it is full. Delete unused keys."),
    suspects.length > 0
      && warning(`${plural(suspects.length, "member")} not responding`, `${examples(suspects)}.`),
    avoided.length > 0 && warning(
      `${plural(avoided.length, "node")} avoided`,
      `${examples(avoided)}. See the reasons under “Supervisors, rings and pools”.`,
    ),
  ];
}

// Returns all troubles, the most serious first.
function troublesOf(status) {
  const { cluster, waits } = status;
  if (!cluster) {
    const none = warning("No cluster", "This node is not a member of a cluster.");
    return waits ? [none, warning("Not ready", ...explain(waits))] : [none];
  }
  const all = [
    raftTrouble(cluster),
    ...failingTroubles(cluster.failing),
    unownedTrouble(cluster.unowned),
    ...checkTroubles(status),
    singletonTrouble(cluster.singletons),
    ...voterTroubles(cluster),
    ...nodeTroubles(cluster),
  ].filter(Boolean);
  return ["bad", "warning"].flatMap((style) => all.filter((trouble) => trouble.style === style));
}

function showTroubles(troubles) {
  at("troubles").hidden = troubles.length === 0;
  update("troubles", troubles.map(({ style, title, lines }) => element("li", style,
    element("b", "", title),
    element("div", "", ...lines.filter(Boolean).map((line) => element("p", "", line))),
  )));
}

// ---- Tiles

function showQuorum(quorum) {
  at("voters-tile").hidden = at("tolerates-tile").hidden = !quorum;
  if (!quorum) return;
  const { alive, needed, tolerates, voters } = quorum;
  const style = alive < needed ? "bad" : alive < voters.length ? "warning" : "";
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

function failingRow(work) {
  const { kind, name, id, node, since, failures, reason } = failingWork(work);
  return row(
    kind === "child"
      ? nameCell(id, `child of ${name}`)
      : nameCell(name, id === null ? kind : `${WORK[kind][0]} ${id}`),
    cell(reason, "term reason"), cell(node, "node"), labelled("since", time(since), ""),
    labelled("failures", number(failures)),
  );
}

const machineRow = ({ name, revision, bytes, lag, reloads, error, error_at }) => row(
  nameCell(name), labelled("revision", revision),
  labelled("size", bytes ? `${number(Math.ceil(bytes / 1024))} KiB` : EMPTY),
  labelled("lag", number(lag)), labelled("reloads", number(reloads)),
  labelled("last error", error ?? EMPTY, "term reason", error ? `at ${time(error_at)}` : ""),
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

// The latest status, and its troubles.
let latest = null;
let troubles = [];
// Identifies the recent replies. A node's uptime never repeats, so a repeated reply is a cache's.
let stamps = [];

function showStatus(status) {
  const found = troublesOf(status);
  put("node", status.node);
  put("about", [
    `${status.connected.length} connected`,
    plural(status.processes, "process", "processes"),
    `up ${duration(status.uptime)}`,
    `Tiebeam ${status.version}`,
  ].join(" · "));
  showCluster(status, latest);
  showTroubles(troubles = found);
  latest = status;
}

// `Tiebeam.Plug` answers so while its cluster is stopped.
function showStopped(text) {
  latest = { node: latest?.node, cluster: null };
  put("about", "");
  showCluster(latest);
  showTroubles(troubles = [bad("Cluster not running", `${capitalize(text)}.`)]);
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
  const [first, ...rest] = troubles;
  if (isStale) showState("bad", age ? "Stale" : "No data", first ? ` · last seen: ${first.title}` : "");
  else if (first) showState(first.style, first.title, rest.length ? ` +${rest.length} more` : "");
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
  if (error && !results) fill("registry", []);
}

function showResults(found) {
  fill("registry", found.list.map(({ kind = "name", name, scope, node }) => row(
    nameCell(name), cell(kind, kind === "failing" ? "bad" : ""),
    labelled("in", scope ?? EMPTY, "term"), cell(node, "node"),
  )), at("search").value.trim() ? "Nothing matches" : "None");
  results = found;
  page = found.page;
  at("pager").hidden = found.pages <= 1;
  at("previous").disabled = page <= 1;
  at("next").disabled = page >= found.pages;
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
