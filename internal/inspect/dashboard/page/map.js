// @ts-check
// The map of who connects to whom. Boxes and edges are buttons, and each stands for a question.
import { $, count, curve, el, fill, note, plain, shape } from "./dom.js";
import { grid, Layout } from "./layout.js";
import { left, outsideID, placeLabel, routeEdges, top } from "./routing.js";
import { reveal, setContent, showStart } from "./viewport.js";

/** @import { Box, Edge, Problem, Query, ServiceMap, State, Verdict } from "./types.js" */
/** @import { Frame } from "./layout.js" */
/** @import { Point, Rectangle, Route } from "./routing.js" */
/**
 * @typedef {object} Item A box or an edge.
 * @property {string} box The ID of the box, or of the edge's destination.
 * @property {Query | undefined} question
 * @property {string | undefined} problem The ID of its worst problem.
 * @property {string} description
 * @property {Rectangle} area
 * @property {Rectangle} core The part of area that matters most.
 */

export const signs = { fails: "✕", doubtful: "!", passes: "" };
const order = ["fails", "doubtful", "passes"];
/** @type {(a: Verdict, b: Verdict) => number} */
const worstFirst = (a, b) => order.indexOf(a.outcome) - order.indexOf(b.outcome);
/** @type {(e: {from: string, to: string}) => string} */
const edgeKey = e => `edge/${e.from}>${e.to}`;

/** @type {State | undefined} */
let drawn;
let layout = new Layout(1);
let subject = "";
let arrangedBoxes = 0; // at the last arrangement
/** @type {Map<string, Item>} */
let items = new Map();
/** @type {string | undefined} */
let chosenKey;
let isPainting = false; // fill may restore the focus, which must not move the map

/**
 * itemOf returns the box or the edge with a key, if the map has it.
 * @param {string} key
 */
export const itemOf = key => items.get(key);

/**
 * keyOfProblem returns the key of the edge or the box at which a problem is.
 * @param {Problem} p
 */
export function keyOfProblem(p) {
  const edge = edgeKey({ from: p.from ?? "", to: p.box });
  return items.has(edge) ? edge : "box/" + p.box;
}

/**
 * drawMap draws a state. The boxes are arranged anew only for another filter, when the first readings are complete,
 * and when their number has more than doubled.
 * @param {State} state
 * @param {{text: string, focus: string}} filter
 * @param {string | undefined} chosen
 */
export function drawMap(state, filter, chosen) {
  const now = JSON.stringify([state.namespace, filter, state.coverage.loading]);
  const isNew = now !== subject;
  [subject, chosenKey] = [now, chosen];
  if (state === drawn && !isNew) return highlight();

  drawn = state;
  describe(state.map, filter.text || filter.focus);
  $("legend-observed").hidden = !state.map.edges.some(e => e.observed);
  $("sheet").toggleAttribute("data-loading", !!state.coverage.loading);
  if (isNew || state.map.boxes.length > 2 * arrangedBoxes + 2) rearrange();
  else paint(state);
}

/** rearrange arranges all boxes anew. */
function rearrange() {
  layout = new Layout(Math.max(0.8, $("sheet").clientWidth / $("sheet").clientHeight || 1.3));
  arrangedBoxes = drawn?.map.boxes.length ?? 0;
  if (drawn) paint(drawn);
  showStart();
}

/**
 * @param {ServiceMap} map
 * @param {string} search
 */
function describe(map, search) {
  const more = map.moreBoxes ? count(map.moreBoxes, "more box", "more boxes") : count(map.moreEdges ?? 0, "more arrow");
  if (map.moreBoxes || map.moreEdges) note("map-more", `Failures first. Choose a namespace or use Find to see ${more}.`);
  else if (map.boxes.length) note("map-more", "");
  else note("map-more", search ? "Nothing matches." : "There is no Service.");
}

/** @param {State} state */
function paint({ map, problems }) {
  const boxes = map.boxes.filter(b => b.id !== outsideID || map.edges.some(e => e.to === outsideID));
  layout.update(boxes, map.edges);

  // Failures get the best places for their labels, and are drawn last, so that no other edge covers them.
  const routes = routeEdges(map.edges.toSorted(worstFirst), layout.cells);
  const origins = routes.flatMap(route => route.origin ? originArea(route.origin) : []);
  const used = [...boxes.map(b => boxArea(b.id)), ...origins].map(centered);
  const labels = routes.flatMap(route => edgeLabel(route, used) ?? []);
  const inReadingOrder = boxes.toSorted((a, b) => (a.namespace ?? "").localeCompare(b.namespace ?? "") ||
    boxArea(a.id).x - boxArea(b.id).x || boxArea(a.id).y - boxArea(b.id).y);

  isPainting = true;
  fill($("frames"), layout.frames.map(frameElement));
  fill($("boxes"), inReadingOrder.map(boxButton));
  fill($("edges"), routes.toReversed().map(edgeButton));
  fill($("labels"), labels.toReversed());
  isPainting = false;

  items = new Map(routes.map(route => [edgeKey(route.edge), edgeItem(route)]));
  for (const b of boxes) items.set("box/" + b.id, boxItem(b, map.edges));

  const urgent = problems.map(p => items.get(keyOfProblem(p))).find(Boolean);
  setContent(contentArea(), urgent);
  highlight();
}

/**
 * @param {string} id
 * @returns {Rectangle}
 */
function boxArea(id) {
  const { column, row } = layout.cells.get(id) ?? { column: 0, row: 0 };
  return { x: left(column), y: top(row), width: grid.width, height: grid.height };
}

/** @param {Point} p The middle of the word "outside". */
const originArea = p => ({ x: p.x - 24, y: p.y - 9, width: 48, height: 18 });

/** @param {Rectangle} r */
const centered = r => ({ ...r, x: r.x + r.width / 2, y: r.y + r.height / 2 });

/**
 * @param {Frame} f
 * @returns {Rectangle}
 */
function frameArea(f) {
  const [x, y] = [left(f.column) - 12, top(f.row) - 27];
  return { x, y, width: left(f.columns) - grid.gapX + 24, height: top(f.rows) - grid.gapY + 38 };
}

/**
 * @param {Rectangle[]} areas
 * @returns {Rectangle}
 */
function bounds(areas) {
  const [x, y] = [Math.min(...areas.map(r => r.x)), Math.min(...areas.map(r => r.y))];
  const width = Math.max(...areas.map(r => r.x + r.width)) - x;
  const height = Math.max(...areas.map(r => r.y + r.height)) - y;
  return { x, y, width, height };
}

const contentArea = () =>
  bounds([{ x: 0, y: 0, width: 1, height: 1 }, ...layout.frames.map(frameArea), ...[...items.values()].map(i => i.area)]);

/**
 * @param {HTMLElement} e
 * @param {Rectangle} r
 */
function position(e, r) {
  Object.assign(e.style, { left: r.x + "px", top: r.y + "px", width: r.width + "px", height: r.height + "px" });
  return e;
}

/** @param {Frame} f */
const frameElement = f => position(el("div", { class: f.namespace ? "frame" : "frame cluster" },
  el("span", {}, f.namespace || "cluster")), frameArea(f));

/**
 * @param {Box} b
 * @param {Edge[]} edges
 * @returns {Item}
 */
function boxItem(b, edges) {
  // A box asks the question of a troubled connection to it, or its own, or that of its worst edge.
  const adjacent = edges.filter(e => e.to === b.id || e.from === b.id).sort(worstFirst);
  const troubled = adjacent.find(e => e.to === b.id && e.outcome !== "passes");
  return {
    box: b.id,
    question: troubled?.question ?? b.question ?? adjacent[0]?.question,
    problem: b.problem ?? troubled?.problem,
    description: [b.id, b.workload, ...b.ports ?? [], b.detail].filter(Boolean).join(", "),
    area: boxArea(b.id),
    core: boxArea(b.id),
  };
}

/**
 * @param {Route} route
 * @returns {Item}
 */
function edgeItem({ edge, origin }) {
  const source = origin ? originArea(origin) : boxArea(edge.from);
  return {
    box: edge.to,
    question: edge.question,
    problem: edge.problem,
    description: [`${edge.from} → ${edge.to}`, ...edge.labels, ...traffic(edge)].join(", "),
    area: bounds([source, boxArea(edge.to)]),
    core: boxArea(edge.to),
  };
}

/** @param {Edge} e */
function traffic(e) {
  if (!e.observed) return ["declared, but not seen"];
  const open = e.connections ? [count(e.connections, "open connection")] : [];
  return [`${(e.perMinute ?? 0).toLocaleString("en")} ${e.unit} per minute`, ...open];
}

/** @param {Verdict} v */
const verdictText = v => v.reason && `${v.outcome}: ${plain(v.reason)}`;

/** @param {Box} b */
function boxButton(b) {
  const ports = b.ports?.map(port => port.replace("/tcp", "")) ?? [];
  const shownPorts = ports.length > 2 ? `:${ports[0]} …` : ports.map(port => ":" + port).join(" ");
  const label = [b.id, b.workload, b.detail, verdictText(b)].filter(Boolean).join(", ");

  const name = el("strong", {}, b.name);
  name.style.fontSize = nameSize(b.name) + "px";
  const button = el("button", {
    "type": "button", "class": "box " + b.role, "aria-label": label, "title": label,
    "data-key": "box/" + b.id, "data-id": b.id, "data-outcome": b.outcome,
  },
  name,
  el("span", {}, el("span", {}, b.detail ?? (b.kind !== b.name && b.kind)), el("span", {}, shownPorts)),
  signs[b.outcome] && el("i", {}, signs[b.outcome]));
  return position(button, boxArea(b.id));
}

const ruler = /** @type {CanvasRenderingContext2D} */ (document.createElement("canvas").getContext("2d"));
ruler.font = `600 100px ${getComputedStyle(document.body).fontFamily}`;

/**
 * nameSize returns the largest font size at which a name fits its box, with line breaks only at hyphens if possible.
 * @param {string} name
 */
function nameSize(name) {
  const words = name.split(/(?<=-)/).map(word => ruler.measureText(word).width / 100);
  const room = grid.width - 22;

  for (let size = 14; size > 9; size -= 0.5) {
    let [lines, used] = [1, 0];
    for (const width of words.map(w => w * size)) {
      if (width > room) lines = Infinity;
      if (used + width > room) [lines, used] = [lines + 1, 0];
      used += width;
    }
    if (lines * size <= 31) return size;
  }
  return 9;
}

/** @param {Route} route */
function edgeButton({ edge, d, head, origin }) {
  const label = [`${edge.from} to ${edge.to}`, ...edge.labels, edge.observed ? "seen" : "declared", verdictText(edge)]
    .filter(Boolean).join(", ");
  const isIdle = !edge.perMinute && !edge.connections;
  const kind = !edge.observed ? "edge declared" : isIdle ? "edge idle" : "edge";
  const stub = origin ? [shape("rect", { ...originArea(origin), rx: 9 }), shape("text", origin, "outside")] : [];

  // The rate is in no attribute, because a change there would replace the edge under the mouse.
  return shape("g", {
    "role": "button", "tabindex": 0, "class": kind, "aria-label": label,
    "data-key": edgeKey(edge), "data-source": edge.from, "data-target": edge.to, "data-outcome": edge.outcome,
  },
  shape("title", {}, [label, ...traffic(edge)].join("\n")),
  curve(d, "reach"), curve(d, "line"), curve(head, "head"), ...stub);
}

const compact = new Intl.NumberFormat("en", { notation: "compact" });

/**
 * edgeLabel returns the label of an edge, with its sign and its rate. One without a free spot is shown only while its
 * edge is highlighted.
 * @param {Route} route
 * @param {Rectangle[]} used
 */
function edgeLabel(route, used) {
  const { edge } = route;
  if (!edge.observed && edge.outcome === "passes") return undefined;

  const rate = edge.perMinute ? `${compact.format(edge.perMinute)}/min` : edge.connections && `${edge.connections} open`;
  const hidesRate = edge.outcome !== "passes" && edge.unit === "connections"; // most failed ones cannot be counted
  const text = [signs[edge.outcome], !hidesRate && rate].filter(Boolean).join(" ");
  const width = text ? 6.2 * text.length + 9 : 0;

  // The room does not depend on the rate, so that labels stay in their places.
  const { x, y, crowded } = placeLabel(route, edge.outcome === "passes" ? 50 : hidesRate ? 18 : 66, used);
  return shape("g", { "class": crowded ? "crowded" : undefined, "data-of": edgeKey(edge), "data-outcome": edge.outcome },
    shape("rect", { x: x - width / 2, y: y - 8, width, height: 16, rx: 8 }), shape("text", { x, y }, text));
}

/** highlight dims all but the neighborhood of one box or edge: the one that is pointed at, or else the chosen one. */
function highlight() {
  const all = /** @type {HTMLElement[]} */ ([...$("canvas").querySelectorAll("[data-key]")]);
  const center = all.find(e => e.matches(":hover")) ?? all.find(e => e.matches(":focus-visible")) ??
    all.find(e => e.dataset.key === chosenKey);
  const id = center?.dataset.id;
  const near = all.filter(e => e === center || (id && (e.dataset.source === id || e.dataset.target === id)));
  const ends = new Set(near.flatMap(e => [e.dataset.source ?? id, e.dataset.target ?? id]));

  for (const e of all) {
    const isEnd = e.dataset.id !== undefined && ends.has(e.dataset.id);
    e.setAttribute("aria-pressed", String(e.dataset.key === chosenKey));
    e.toggleAttribute("data-far", !!center && !near.includes(e) && !isEnd);
  }

  const nearKeys = new Set(near.map(e => e.getAttribute("data-key")));
  for (const label of $("labels").children) {
    const isNear = nearKeys.has(label.getAttribute("data-of"));
    label.toggleAttribute("data-near", isNear);
    label.toggleAttribute("data-far", !!center && !isNear);
  }
}

for (const event of ["pointerover", "pointerleave", "focusin", "focusout"]) {
  $("sheet").addEventListener(event, highlight);
}
$("sheet").addEventListener("focusin", ({ target }) => {
  const item = target instanceof Element && target.matches(":focus-visible") &&
    items.get(target.getAttribute("data-key") ?? "");
  if (item && !isPainting) reveal(item);
});
$("edges").addEventListener("keydown", event => {
  if (event.key !== "Enter" && event.key !== " ") return;
  event.preventDefault();
  event.target?.dispatchEvent(new MouseEvent("click", { bubbles: true }));
});
$("rearrange").addEventListener("click", rearrange);
