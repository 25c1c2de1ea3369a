// Keeps the status page up to date. Data from the cluster is inserted as text, never as markup.
"use strict";

const INTERVAL = 2000;
const TIMEOUT = 30000;
// A request that scans large tables is repeated no sooner than this multiple of its duration.
const BACKOFF = 10;
const TYPING_DELAY = 250;
// The usage from which a node logs that the store is nearly full.
const STORE_WARNING = 0.8;

const at = (id) => document.getElementById(id);
const number = (value) => Math.round(value).toLocaleString("en");
const plural = (count, noun) => `${number(count)} ${noun}${count === 1 ? "" : "s"}`;
const percent = ({ bytes, limit }) => `${Math.floor(100 * bytes / limit)}%`;
const isNearlyFull = (store) => store?.bytes >= STORE_WARNING * store?.limit;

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

const cell = (content, style) => element("td", style, content);
const row = (...cells) => element("tr", "", ...cells);

// Replaces only the rows that changed, so that selected text stays selected.
function fill(id, rows, placeholder) {
  if (rows.length === 0) {
    rows = [row(Object.assign(cell(placeholder, "faint"), { colSpan: 6 }))];
  }
  const shown = [...at(id).children];
  rows.forEach((next, index) => {
    if (!shown[index]) at(id).append(next);
    else if (!shown[index].isEqualNode(next)) shown[index].replaceWith(next);
  });
  shown.slice(rows.length).forEach((stale) => stale.remove());
}

function roundTrip(micros) {
  if (micros === null) return "–";
  return micros < 1000 ? `${micros} µs` : `${(micros / 1000).toFixed(1)} ms`;
}

function uptime(seconds) {
  const [days, hours, minutes] = [86400, 3600, 60].map((unit) => Math.floor(seconds / unit));
  if (days) return `${days} d ${hours % 24} h`;
  if (hours) return `${hours} h ${minutes % 60} min`;
  return minutes ? `${minutes} min` : `${Math.floor(seconds)} s`;
}

// Returns the text and style of the most serious condition.
function condition({ cluster, waits }) {
  const quorum = cluster?.quorum;
  if (quorum && quorum.alive < quorum.needed) return ["Quorum lost", "bad"];
  if (cluster?.health.trouble) return [`Unhealthy: ${cluster.health.trouble}`, "bad"];
  if (waits) return [`Not ready: ${waits}`, "warning"];
  if (quorum && !cluster.leader) return ["No leader", "warning"];
  const [unowned] = cluster?.unowned?.list ?? [];
  if (unowned) return [`No owner: ${unowned.kind} ${unowned.name}`, "bad"];
  const failing = cluster?.failing.count;
  if (failing) return [`${number(failing)} ${failing === 1 ? "child" : "children"} failing`, "bad"];
  const error = cluster?.witness?.error;
  if (error) return [`Witness unavailable: ${error.slice(0, 300)}`, "warning"];
  if (quorum && quorum.alive < quorum.voters.length) {
    return [`Degraded: ${plural(quorum.voters.length - quorum.alive, "voter")} down`, "warning"];
  }
  if (isNearlyFull(cluster?.store)) return [`Store ${percent(cluster.store)} full`, "warning"];
  // Dead members stay listed for a long time, so only suspects count here.
  const suspects = cluster?.members.filter((member) => member.status === "suspect").length;
  if (suspects) return [`${plural(suspects, "member")} not responding`, "warning"];
  const avoided = new Set(cluster?.placement.list.flatMap(({ nodes }) => nodes)
    .filter(({ reason }) => reason && reason !== "operator").map(({ node }) => node));
  return avoided.size ? [`${plural(avoided.size, "node")} avoided`, "warning"] : ["Healthy", "good"];
}

function showQuorum(quorum) {
  if (!quorum) {
    put("voters", "–", "");
    put("tolerates", "–", "");
    return;
  }
  const { alive, needed, tolerates, voters } = quorum;
  const style = alive < needed ? "bad" : alive < voters.length ? "warning" : "";
  put("voters", `${alive} of ${voters.length}`, style);
  put("tolerates", number(alive < needed ? needed - alive : tolerates), style);
  const zone = quorum.majority_zone ? `; zone ${quorum.majority_zone} holds a majority` : "";
  put("tolerates-note", alive < needed
    ? "more needed for a quorum"
    : `more ${tolerates === 1 ? "voter" : "voters"} may fail${zone}`);
}

function showWitness(witness) {
  at("witness-tile").hidden = !witness;
  if (!witness) return;
  const { state, lease } = witness;
  put("witness", state, state === "ok" ? "" : lease === 0 ? "bad" : "warning");
  const isRunningOut = state === "unavailable" && lease > 0;
  put("witness-note", isRunningOut ? `witness; work stops in ${uptime(lease / 1000)}` : "witness");
}

function showStore(store) {
  at("store-tile").hidden = !store;
  if (!store) return;
  put("store", percent(store), isNearlyFull(store) ? "warning" : "");
  put("store-note", `of the ${number(store.limit / 2 ** 20)} MiB store`);
}

function showMembers({ members, leader, term, quorum, store }, own) {
  const count = (status) => members.filter((member) => member.status === status).length;
  const away = ["suspect", "dead"].filter(count).map((status) => `${count(status)} ${status}`);
  put("alive", number(count("alive")));
  put("alive-note", ["members alive", ...away].join(", "));
  put("leader", leader ? `leader ${leader}, term ${term}` : store ? "no leader" : "no voters");
  const unlisted = (quorum?.voters ?? [])
    .filter((node) => !members.some((member) => member.node === node))
    .map((node) => ({ node, role: "voter", status: "unknown", round_trip: null }));
  const kinds = { beam: "BEAM", rust: "Rust", plain: "BEAM, observed" };
  fill("members", [...members, ...unlisted].map((member) => row(
    cell(member.node, member.node === own ? "node own" : "node"),
    cell(kinds[member.kind] ?? "–"),
    cell(member.role ?? "–", member.role),
    cell(member.zone ?? "–", "term"),
    cell(member.status, `status ${member.status}`),
    cell(roundTrip(member.round_trip), "number"),
  )), "None");
}

const truncation = ({ count, list }) =>
  (count > list.length ? `first ${list.length} of ${number(count)}` : "");

function showHolders(id, holders, placeholder, details = () => []) {
  put(`${id}-note`, truncation(holders));
  fill(id, holders.list.map((holder) => row(
    cell(holder.name, "term"), cell(holder.node, "node"), ...details(holder),
    cell(holder.token ?? "–", "number"),
  )), placeholder);
}

const stateCell = ({ state }) => [cell(state, state === "active" ? "" : "warning")];

function sinceCell(milliseconds) {
  const date = new Date(milliseconds);
  const isToday = date.toDateString() === new Date().toDateString();
  return cell(date.toLocaleString(undefined, {
    dateStyle: isToday ? undefined : "medium", timeStyle: "medium",
  }));
}

function showFailing(failing) {
  at("failing-card").hidden = failing.count === 0;
  put("failing-note", truncation(failing));
  fill("failing", failing.list.map(({ supervisor, id, node, since, failures, reason }) => row(
    cell(supervisor, "term id"), cell(id, "term id"), cell(node, "node"), sinceCell(since),
    cell(number(failures), "number"), cell(reason, "term reason"),
  )), "None");
}

// Behind a load balancer, the data may come from a node of `e005deb`, which lacks this list.
function showUnowned(unowned = { count: 0, list: [] }) {
  at("unowned-card").hidden = unowned.count === 0;
  put("unowned-note", truncation(unowned));
  fill("unowned", unowned.list.map(({ kind, name, partitions }) => row(
    cell(name, "term id"), cell(kind), cell(partitions ? number(partitions) : "–", "number"),
  )), "None");
}

// A node of `e005deb` lacks this list too.
function showMachines(machines = { count: 0, list: [] }) {
  at("machines-card").hidden = machines.count === 0;
  put("machines-note", truncation(machines));
  fill("machines", machines.list.map(({ name, revision, bytes, lag, reloads, error, error_at }) => row(
    cell(name, "term id"), cell(revision, "number"),
    cell(bytes ? `${number(Math.ceil(bytes / 1024))} KiB` : "–", "number"),
    cell(number(lag), "number"), cell(number(reloads), "number"),
    cell(error ?? "–", "term reason"), error ? sinceCell(error_at) : cell("–"),
  )), "None");
}

// A node of `e005deb` lacks these counts too.
function showOutbox({ messages, dropped } = { messages: 0, dropped: 0 }) {
  at("outbox-tile").hidden = messages + dropped === 0;
  put("outbox", number(messages), dropped ? "warning" : "");
  put("outbox-note", dropped ? `in the outbox, ${number(dropped)} dropped` : "in the outbox");
}

function bar(fraction) {
  const filled = element("div");
  filled.style.width = `${Math.round(100 * fraction)}%`;
  return element("div", "bar", filled);
}

const CORDON_REASONS = {
  operator: "cordoned by an operator",
  unable: "avoided: it is catching up, its disk has stalled or failed, or it is not in the Raft group",
  failing: "avoided for now: children failed on it",
};

function shareCell({ node, state, reason }) {
  const note = (state === "cordoned" && CORDON_REASONS[reason]) || state;
  return element("td", `node ${state}`, node, state === "open" ? "" : element("small", "", note));
}

function placementRows({ kind, name, nodes }) {
  const weight = (share) => (kind === "pool" ? share.processes : share.slots);
  const total = nodes.reduce((sum, share) => sum + weight(share), 0) || 1;
  const title = element("td", "title", element("div", "term id", name), element("small", "", kind));
  title.rowSpan = nodes.length;
  return nodes.map((share, index) => element("tr", index ? "continued" : "",
    index ? "" : title,
    shareCell(share),
    cell(bar(weight(share) / total)),
    cell(kind === "pool" ? "–" : number(share.slots), "number"),
    cell(kind === "ring" ? "–" : number(share.processes), "number"),
  ));
}

let previous = null;

function showTraffic(status) {
  if (previous?.node === status.node && status.uptime > previous.uptime) {
    const rate = (key) => Math.max(0, status.cluster.metrics[key] - previous.cluster.metrics[key])
      / (status.uptime - previous.uptime);
    const kilobytes = (rate("sent_bytes") + rate("received_bytes")) / 1000;
    put("messages", number(rate("sent") + rate("received")));
    put("bytes", `${kilobytes.toFixed(1)} kB/s`);
  }
  previous = status;
}

function showStatus(status) {
  const { cluster } = status;
  document.title = `${status.node} · Tiebeam`;
  document.querySelector("main").className = "";
  put("node", status.node);
  put("about", [
    `${status.connected.length} connected`,
    `${number(status.processes)} processes`,
    `up ${uptime(status.uptime)}`,
    `Tiebeam ${status.version}`,
  ].join(" · "));
  put("state", ...condition(status));
  if (!cluster) {
    put("leader", "no cluster");
    return;
  }
  showMembers(cluster, status.node);
  showQuorum(cluster.quorum);
  showWitness(cluster.witness);
  showStore(cluster.store);
  showTraffic(status);
  put("names", number(cluster.names.count));
  put("groups", number(cluster.groups));
  put("placement-note", truncation(cluster.placement));
  fill("placement", cluster.placement.list.flatMap(placementRows), "None");
  showUnowned(cluster.unowned);
  showFailing(cluster.failing);
  showMachines(cluster.state_machines);
  showOutbox(cluster.outbox);
  showHolders("singletons", cluster.singletons, "No active singletons", stateCell);
  showHolders("locks", cluster.locks, "No locks held");
}

function showFailure(error) {
  document.querySelector("main").className = "stale";
  put("state", `Failed to load status: ${error.message}`, "bad");
}

let page = 1;

function showNames(names) {
  if (!names) return;
  page = names.page;
  put("registry-note", `${number(names.count)} found, page ${page} of ${number(names.pages)}`);
  at("previous").disabled = page <= 1;
  at("next").disabled = page >= names.pages;
  fill("registry", names.list.map(({ name, scope, node }) =>
    row(cell(name, "term"), cell(scope, "term"), cell(node, "node"))), "None");
}

// Fetches `url()` repeatedly while the tab is visible. Returns a function that restarts the cycle
// after a delay, and discards any in-flight response.
function poll(url, show, fail) {
  let timer;
  let cycle = 0;
  function schedule(delay) {
    clearTimeout(timer);
    timer = setTimeout(run, delay, ++cycle);
  }
  async function run(own) {
    if (document.hidden) return;
    const start = performance.now();
    try {
      const response = await fetch(url(), { signal: AbortSignal.timeout(TIMEOUT) });
      if (response.redirected) throw new Error("log in again");
      if (!response.ok) throw new Error(`HTTP ${response.status}`);
      const data = await response.json();
      if (own === cycle) show(data);
    } catch (error) {
      if (own === cycle) fail(error);
    }
    if (own === cycle) schedule(Math.max(INTERVAL, BACKOFF * (performance.now() - start)));
  }
  document.addEventListener("visibilitychange", () => schedule(0));
  schedule(0);
  return schedule;
}

// The fragment holds the search, so that it can be bookmarked.
at("search").value = new URLSearchParams(location.hash.slice(1)).get("search") ?? "";

// `fetch` refuses relative URLs if the page's own URL has a user name and password.
const endpoint = (path) => new URL(path, location.origin + location.pathname);

poll(() => endpoint("status"), showStatus, showFailure);
const reloadNames = poll(
  () => endpoint(`names?${new URLSearchParams({ search: at("search").value, page })}`),
  showNames,
  (error) => put("registry-note", `failed to refresh: ${error.message}`),
);

at("search").addEventListener("input", () => {
  history.replaceState(null, "", `#${new URLSearchParams({ search: at("search").value })}`);
  page = 1;
  reloadNames(TYPING_DELAY);
});
for (const [id, step] of [["previous", -1], ["next", 1]]) {
  at(id).addEventListener("click", () => {
    page = Math.max(1, page + step);
    reloadNames(0);
  });
}
