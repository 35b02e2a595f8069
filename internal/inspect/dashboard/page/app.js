// The page draws the state whenever it changes, and keeps the question that the user has chosen. The chosen source and
// destination are kept by key, not by element, so they survive a redraw.
import { $, byKey, count, curve, el, fill, note, say } from "./dom.js";
import { bounds, drawClients, drawLists, owner } from "./lists.js";
import { drawMap, questionOf } from "./map.js";
import { showAnswer } from "./way.js";

const typingPause = 200, podsInterval = 3000, retryPause = 2000; // milliseconds
let state = null, clients = { pods: [], matching: 0 }, chosen = {}, answer = null, stream = null;
let namespace = new URLSearchParams(location.hash.slice(1)).get("namespace") ?? "", search = "";

// connect follows the state. A hidden page does not, so that the server checks nothing for it.
function connect() {
  stream?.close();
  if (document.hidden) return;
  const text = $("text").value;
  const own = stream = new EventSource("events?" + new URLSearchParams({ text, in: namespace }));
  own.onmessage = message => {
    [state, search] = [JSON.parse(message.data), text];
    draw();
    summarize();
    explain();
  };
  own.onerror = () => {
    showOutage("The connection to minato is lost; trying again. This is the last known state.");
    say("summary", "not connected", "bad");
    own.close(); // a browser gives up after an error status, as during a restart of minato
    setTimeout(() => stream === own && connect(), retryPause);
  };
}

function showOutage(text) {
  note("outage", text);
  document.body.classList.toggle("stale", !!text);
}

function draw() {
  if (!state) return;
  say("instance", state.instance);
  drawNamespaces();
  drawMap(state, search, chosen.key);
  drawLists(state, chosenService());
  drawClients(clients, state.remote);
  mark();
}

// drawNamespaces fills the chooser. It has no other choice if the command has named a namespace.
function drawNamespaces() {
  const current = state.namespace ?? "", { fixed } = state;
  const all = state.namespaces.some(n => n.name === current) || !current ? state.namespaces
    : [{ name: current, services: 0 }, ...state.namespaces];
  const option = n =>
    el("option", { value: n.name }, `${n.name} (${n.services})${n.broken ? ` ✕ ${n.broken}` : ""}`);
  fill($("namespace"), [...fixed ? [] : [el("option", { value: "" }, "all")], ...all.map(option)]);
  $("namespace").value = fixed ? current : namespace;
}

const chosenService = () => answer?.backendService ?? chosen.to?.key?.match(/^service\/(.*)/)?.[1];

function summarize() {
  const all = [...state.cluster, ...state.nodes.flatMap(n => n.components)];
  const failing = all.filter(c => c.error).length, behind = all.filter(c => c.behind).length;
  const away = state.nodes.filter(n => !n.ready).length;
  const parts = [
    `${count(state.total, "Service")} on ${count(state.nodes.length, "node")}`,
    state.checked ? `${state.broken || "none"} broken` : "not checked yet",
    away && `${count(away, "node")} not ready`, failing && `${count(failing, "component")} failing`,
    behind && `${behind} behind`, all.length && !failing && !behind && !away && "all applied",
  ];
  say("summary", parts.filter(Boolean).join(" · "),
    state.broken || failing || away || state.outage ? "bad" : behind || !state.checked ? "warn" : "good");
  showOutage(state.outage ? `The cluster's API does not answer, so this is the last known state: ${state.outage}` : "");
}

// oneAtATime returns a function that runs work. Calls during a run cause one more run after it, so a cluster that
// changes faster than the server answers causes no queue of requests.
function oneAtATime(work) {
  let running = false, wanted = false;
  return async () => {
    wanted = true;
    if (running) return;
    running = true;
    try {
      while (wanted) {
        wanted = false;
        await work();
      }
    } finally {
      running = false;
    }
  };
}

// get returns the server's JSON, or an object with the field error.
async function get(url) {
  try {
    const response = await fetch(url);
    return response.ok ? await response.json() : { error: await response.text() };
  } catch {
    return { error: "minato does not answer" };
  }
}

const findPods = oneAtATime(async () => {
  if (document.hidden) return;
  const found = await get("pods?" + new URLSearchParams({ text: $("pod").value, in: namespace }));
  clients = { pods: clients.pods, matching: clients.matching, ...found };
  drawClients(clients, state?.remote);
  mark();
});

// question returns the query for the chosen things. Without a source, an Ingress is asked from outside, and everything
// else from any pod of its namespace.
function question() {
  const from = chosen.from?.from ?? (chosen.to?.key?.startsWith("ingress/") ? "lan" : "");
  const kind = from.split("/")[0], to = (kind === "lan" || kind === "node") && chosen.to?.[kind] || chosen.to?.to;
  return { from, to: to ?? "", namespace: chosen.to?.namespace ?? "", protocol: $("protocol").value };
}

const query = () => String(new URLSearchParams(question()));

const explain = oneAtATime(async () => {
  if (!chosen.to) return;
  const asked = query(), got = await get("explain?" + asked);
  if (asked !== query()) return;
  answer = got.error === undefined ? got : null;
  if (answer) showAnswer(answer, answer.doubtful ? "warn" : answer.verdict === "delivered" ? "good" : "bad");
  else showAnswer({ verdict: "cannot explain this", text: got.error }, "bad");
  draw();
});

// choose makes a thing the source or the destination. A pod can be either: it becomes the destination if there is only
// a source, and otherwise the source.
function choose(thing) {
  if (chosen.key) dropChoice();
  if (!thing.from || thing.to && chosen.from && !chosen.to && chosen.from.key !== thing.key) chosen.to = thing;
  else if (thing.to && chosen.from) chosen = { from: thing };
  else chosen.from = thing;
  ask();
}

// chooseOnMap asks the question of a box or an edge.
function chooseOnMap(key) {
  const { from, to, namespace, protocol = "" } = questionOf(key);
  chosen = { key, from: from && { from }, to: { to, namespace } };
  $("protocol").value = protocol;
  ask();
}

// dropChoice forgets the question, with the protocol if the map has set it.
function dropChoice() {
  if (chosen.key) $("protocol").value = "";
  chosen = {};
}

function clear() {
  dropChoice();
  ask();
}

function showView(view) {
  for (const id of ["map", "lists"]) {
    $(id).hidden = id !== view;
    $("show-" + id).setAttribute("aria-pressed", id === view);
  }
  $("how").textContent = $(view).dataset.how;
  drawLines();
}

function ask() {
  document.querySelector("aside").scrollTop = 0;
  $("clear").hidden = !chosen.from && !chosen.to;
  ({ from: $("from").value, to: $("to").value } = question());
  answer = null;
  showAnswer({ verdict: chosen.to ? "asking…" : chosen.from ? "now choose the destination" : "" });
  draw();
  explain();
}

// mark highlights the chosen things and the backends that the connection can reach, and draws the lines to them.
function mark() {
  const reached = new Set(answer?.addrs);
  for (const b of document.querySelectorAll(".thing")) {
    b.setAttribute("aria-pressed", b.dataset.key === chosen.from?.key || b.dataset.key === chosen.to?.key);
    b.toggleAttribute("data-reached", !!b.dataset.addrs?.split(" ").some(a => reached.has(a)));
  }
  drawLines();
}

// drawLines joins the chosen Service to its endpoints, if they fit on one screen with it.
function drawLines() {
  const name = chosenService(), from = byKey("service/" + name), paths = [];
  const origin = $("columns").getBoundingClientRect();
  const service = $("columns").contains(from) && state.services.find(s => `${s.namespace}/${s.name}` === name);
  for (const b of service?.backends ?? []) {
    const a = from.getBoundingClientRect(), to = byKey("backend/" + owner(b)), z = to?.getBoundingClientRect();
    if (!z || Math.abs(z.top - a.top) > innerHeight) continue;
    const x1 = a.right - origin.left, y1 = a.top + a.height / 2 - origin.top;
    // The line ends at the node, so that it crosses no other endpoint.
    const x2 = to.closest(".node").getBoundingClientRect().left - origin.left, y2 = z.top + z.height / 2 - origin.top;
    const bend = (x2 - x1) / 2;
    paths.push(curve(`M${x1} ${y1} C${x1 + bend} ${y1} ${x2 - bend} ${y2} ${x2} ${y2}`, b.state.split(" ")[0]));
  }
  $("lines").replaceChildren(...paths);
}

function afterTyping(id, action) {
  let timer;
  $(id).addEventListener("input", () => {
    clearTimeout(timer);
    timer = setTimeout(action, typingPause);
  });
}

addEventListener("click", event => {
  const button = event.target.closest("[data-key]")?.dataset;
  if (button?.more) {
    bounds[button.more] += 30;
    draw();
  } else if (button && questionOf(button.key)) chooseOnMap(button.key);
  else if (button?.from || button?.to) choose({ ...button });
});
for (const view of ["map", "lists"]) $("show-" + view).addEventListener("click", () => showView(view));
$("namespace").addEventListener("change", () => {
  namespace = $("namespace").value;
  history.replaceState(null, "", "#" + (namespace && new URLSearchParams({ namespace })));
  connect();
  findPods();
});
$("clear").addEventListener("click", clear);
$("skip").addEventListener("click", () => $("from").focus());
$("question").addEventListener("submit", event => {
  event.preventDefault();
  const from = $("from").value.trim(), to = $("to").value.trim();
  chosen = { from: from ? { from } : undefined, to: to ? { to, namespace: chosen.to?.namespace } : undefined };
  ask();
});
$("protocol").addEventListener("change", () => $("question").requestSubmit());
addEventListener("keydown", event => event.key === "Escape" && clear());
addEventListener("resize", drawLines);
document.addEventListener("toggle", drawLines, true);
document.addEventListener("visibilitychange", connect);
afterTyping("text", connect);
afterTyping("pod", findPods);
setInterval(findPods, podsInterval);
showView("map");
findPods();
connect();
