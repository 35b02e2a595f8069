// @ts-check
// The page draws the state whenever it changes, and keeps the question that the user has chosen. The chosen source and
// destination are kept by key, not by element, so they survive a redraw.
import { $, byKey, curve, el, field, fill, note, say } from "./dom.js";
import { bounds, drawClients, drawLists, owner } from "./lists.js";
import { drawMap, itemOf, keyOfProblem } from "./map.js";
import { drawProblems, showHeadline } from "./problems.js";
import { follow, get, oneAtATime } from "./server.js";
import { reveal } from "./viewport.js";
import { showAnswer } from "./way.js";

/** @import { ClientPods, Explanation, Namespace, State } from "./types.js" */
/**
 * @typedef {object} Thing A source or a destination; see thing in lists.js.
 * @property {string} [key]
 * @property {string} [from]
 * @property {string} [to]
 * @property {string} [lan]
 * @property {string} [node]
 * @property {string} [namespace]
 */

const typingPause = 200; // milliseconds
const podsInterval = 3000;

/** @type {State | undefined} */
let state;
/** @type {ClientPods} */
let clients = { pods: [], matching: 0 };
/** @type {{key?: string, from?: Thing, to?: Thing}} key is set for a box or an edge of the map. */
let chosen = {};
/** @type {Explanation | undefined} */
let answer;
let namespace = new URLSearchParams(location.hash.slice(1)).get("namespace") ?? "";
let focus = ""; // the ID of the box that the map shows with its neighbors only
let awaitedProblem = ""; // the ID of the problem to choose once the focus has arrived
let filterOfState = { text: "", focus: "" };

function connect() {
  const filter = { text: field("text").value, focus };
  follow({ ...filter, in: namespace }, next => {
    [state, filterOfState] = [next, filter];
    showOutage(next.outage && `The cluster's API does not answer, so this is the last known state: ${next.outage}`);
    drawProblems(next);
    draw();
    explain();

    const awaited = awaitedProblem;
    awaitedProblem = "";
    chooseProblem(awaited);
  }, () => {
    showOutage("The connection to minato is lost; trying again. This is the last known state.");
    showHeadline("unknown", "Not connected", "");
  });
}

function showOutage(text = "") {
  note("outage", text);
  document.body.classList.toggle("stale", !!text);
}

function draw() {
  if (!state) return;
  say("instance", state.instance);
  drawNamespaces(state);
  drawMap(state, filterOfState, chosen.key);
  drawLists(state, chosenService());
  drawClients(clients, state.remote);
  drawChoice(state);
  mark();
}

/**
 * drawNamespaces fills the chooser. It has no other choice if the command has named a namespace.
 * @param {State} state
 */
function drawNamespaces({ namespace: current = "", namespaces, fixed }) {
  const isListed = !current || namespaces.some(n => n.name === current);
  const all = isListed ? namespaces : [{ name: current, services: 0 }, ...namespaces];
  /** @param {Namespace} n */
  const option = n => el("option", { value: n.name }, `${n.name} (${n.services})${n.broken ? ` ✕ ${n.broken}` : ""}`);

  fill($("namespace"), [...fixed ? [] : [el("option", { value: "" }, "all")], ...all.map(option)]);
  field("namespace").value = fixed ? current : namespace;
}

/**
 * drawChoice describes the chosen box or edge, and offers to focus on it.
 * @param {State} state
 */
function drawChoice({ problems }) {
  const item = itemOf(chosen.key ?? "");
  note("choice", item?.description ?? "");

  // explain knows the configuration, but not the traffic. So a connection that it finds delivered may still fail.
  const problem = answer?.verdict === "delivered" && problems.find(p => p.id === item?.problem);
  const reached = answer?.backendService && "Service " + answer.backendService;
  const missesArrow = reached && item?.box.startsWith("Service ") && item.box !== reached;
  if (missesArrow) note("seen", `This example goes to ${reached}. Other requests, as with a header, go to ${item?.box}.`);
  else note("seen", problem ? `The path below is open, but ${problem.cause}.` : "");

  const canFocus = item && item.box !== focus;
  $("focus").hidden = !canFocus;
  $("unfocus").hidden = !focus;
  if (canFocus) say("focus", `Focus on ${item.box.replace(/.*[ /]/, "")}`);
}

const chosenService = () => answer?.backendService ?? chosen.to?.key?.match(/^service\/(.*)/)?.[1];

const findPods = oneAtATime(async () => {
  if (document.hidden || $("lists").hidden) return;

  /** @type {{value?: ClientPods, error?: string}} */
  const { value, error } = await get("pods?" + new URLSearchParams({ text: field("pod").value, in: namespace }));
  clients = value ?? { ...clients, error };
  drawClients(clients, state?.remote);
  mark();
});

/**
 * question returns the query for the chosen things. Without a source, an Ingress is asked from outside, and everything
 * else from any pod of its namespace.
 */
function question() {
  const from = chosen.from?.from ?? (chosen.to?.key?.startsWith("ingress/") ? "lan" : "");
  const kind = from.split("/")[0];
  const to = ((kind === "lan" || kind === "node") && chosen.to?.[kind]) || chosen.to?.to;
  return { from, to: to ?? "", namespace: chosen.to?.namespace ?? "", protocol: field("protocol").value };
}

const query = () => String(new URLSearchParams(question()));

const explain = oneAtATime(async () => {
  if (!chosen.to) return;

  const asked = query();
  /** @type {{value?: Explanation, error?: string}} */
  const { value, error } = await get("explain?" + asked);
  if (asked !== query()) return;

  answer = value;
  if (!value) showAnswer({ verdict: "cannot explain this", text: error }, "bad");
  else if (value.doubtful) showAnswer(value, "warn");
  else showAnswer(value, value.verdict === "delivered" ? "good" : "bad");
  draw();
});

/**
 * choose makes a thing the source or the destination. A pod can be either: it becomes the destination if there is only
 * a source, and otherwise the source.
 * @param {Thing} thing
 */
function choose(thing) {
  if (chosen.key) dropChoice();

  const awaitsDestination = chosen.from && !chosen.to && chosen.from.key !== thing.key;
  if (!thing.from || (thing.to && awaitsDestination)) chosen.to = thing;
  else if (thing.to && chosen.from) chosen = { from: thing };
  else chosen.from = thing;
  ask();
}

/**
 * chooseOnMap asks the question of a box or an edge. Some boxes, such as that of a node, have none.
 * @param {string} key
 */
function chooseOnMap(key) {
  const { from, to, namespace, protocol = "" } = itemOf(key)?.question ?? {};
  chosen = { key, from: from ? { from } : undefined, to: to ? { to, namespace } : undefined };
  field("protocol").value = protocol;
  ask();
}

/**
 * chooseProblem shows a problem on the map. If the map has left it out, the map is focused on it.
 * @param {string} id
 */
function chooseProblem(id) {
  const problem = state?.problems.find(p => p.id === id);
  if (!problem) return;

  showView("map");
  const item = itemOf(keyOfProblem(problem));
  if (!item && focus !== problem.box) {
    awaitedProblem = id;
    return setFocus(problem.box);
  }
  if (!item) return;

  $("map").scrollIntoView({ block: "start" }); // in a narrow window, the map is below the problems
  reveal(item);
  chooseOnMap(keyOfProblem(problem));
}

/** @param {string} box */
function setFocus(box) {
  focus = box;
  connect();
}

/** dropChoice forgets the question, with the protocol if the map has set it. */
function dropChoice() {
  if (chosen.key) field("protocol").value = "";
  chosen = {};
}

function clear() {
  dropChoice();
  ask();
  $("panel").scrollTop = 0;
}

/** @param {string} view "map" or "lists" */
function showView(view) {
  for (const id of ["map", "lists"]) {
    $(id).hidden = id !== view;
    $("show-" + id).setAttribute("aria-pressed", String(id === view));
  }
  $("how").textContent = $(view).dataset.how ?? "";
  findPods();
  drawLines();
}

function ask() {
  const { from, to } = question();
  field("from").value = from;
  field("to").value = to;

  const isAsking = !!(chosen.from || chosen.to);
  $("clear").hidden = !isAsking && !chosen.key;
  $("explain").toggleAttribute("data-open", isAsking);
  if (isAsking) $("panel").scrollTop = $("explain").offsetTop;

  answer = undefined;
  showAnswer({ verdict: chosen.to ? "asking…" : chosen.from ? "now choose the destination" : "" });
  draw();
  explain();
}

/** mark highlights the chosen things and the backends that the connection can reach, and draws the lines to them. */
function mark() {
  const reached = new Set(answer?.addrs);
  for (const thing of /** @type {NodeListOf<HTMLElement>} */ (document.querySelectorAll(".thing"))) {
    const { key, addrs = "" } = thing.dataset;
    thing.setAttribute("aria-pressed", String(key === chosen.from?.key || key === chosen.to?.key));
    thing.toggleAttribute("data-reached", addrs.split(" ").some(a => reached.has(a)));
  }
  drawLines();
}

/** drawLines joins the chosen Service to its endpoints, if they fit on one screen with it. */
function drawLines() {
  const name = chosenService();
  const service = state?.services.find(s => `${s.namespace}/${s.name}` === name);
  const from = byKey("service/" + name)?.getBoundingClientRect();
  const origin = $("columns").getBoundingClientRect();

  const paths = [];
  for (const backend of service?.backends ?? []) {
    const tile = byKey("backend/" + owner(backend));
    const to = tile?.getBoundingClientRect();
    const node = tile?.closest(".node")?.getBoundingClientRect();
    if (!from || !to || !node || Math.abs(to.top - from.top) > innerHeight) continue;

    // The line ends at the node, so that it crosses no other endpoint.
    const [x1, y1] = [from.right - origin.left, from.top + from.height / 2 - origin.top];
    const [x2, y2] = [node.left - origin.left, to.top + to.height / 2 - origin.top];
    const bend = (x1 + x2) / 2;
    paths.push(curve(`M${x1} ${y1} C${bend} ${y1} ${bend} ${y2} ${x2} ${y2}`, backend.state.split(" ")[0]));
  }
  $("lines").replaceChildren(...paths);
}

/**
 * @param {string} id
 * @param {() => void} action
 */
function afterTyping(id, action) {
  let timer = 0;
  $(id).addEventListener("input", () => {
    clearTimeout(timer);
    timer = setTimeout(action, typingPause);
  });
}

addEventListener("click", ({ target }) => {
  const button = target instanceof Element && /** @type {HTMLElement | null} */ (target.closest("[data-key]"));
  if (!button) return;

  const { key = "", more, problem, from, to } = button.dataset;
  if (more) {
    bounds[/** @type {keyof bounds} */ (more)] += 30;
    draw();
  } else if (problem) {
    chooseProblem(problem);
  } else if (itemOf(key)) {
    chooseOnMap(key);
  } else if (from || to) {
    choose({ ...button.dataset });
  }
});

$("namespace").addEventListener("change", () => {
  namespace = field("namespace").value;
  history.replaceState(null, "", "#" + (namespace && new URLSearchParams({ namespace })));
  setFocus("");
  findPods();
});

$("question").addEventListener("submit", event => {
  event.preventDefault();
  const from = field("from").value.trim();
  const to = field("to").value.trim();
  chosen = { from: from ? { from } : undefined, to: to ? { to, namespace: chosen.to?.namespace } : undefined };
  ask();
});

addEventListener("keydown", event => {
  if (event.key !== "Escape") return;
  if (focus) setFocus("");
  clear();
});

// Each of these buttons hides itself, so it hands the keyboard's focus to the map.
for (const id of ["focus", "unfocus"]) {
  $(id).addEventListener("click", () => {
    setFocus(id === "focus" ? itemOf(chosen.key ?? "")?.box ?? "" : "");
    $("sheet").focus({ preventScroll: true });
  });
}

for (const view of ["map", "lists"]) $("show-" + view).addEventListener("click", () => showView(view));
$("clear").addEventListener("click", () => {
  clear();
  $("explain").focus({ preventScroll: true }); // the button is hidden now
});
$("protocol").addEventListener("change", () => /** @type {HTMLFormElement} */ ($("question")).requestSubmit());
addEventListener("resize", drawLines);
document.addEventListener("toggle", drawLines, true);
document.addEventListener("visibilitychange", connect);
afterTyping("text", () => setFocus(""));
afterTyping("pod", findPods);
setInterval(findPods, podsInterval);
showView("map");
connect();
