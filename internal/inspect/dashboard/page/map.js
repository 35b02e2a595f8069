// The map of who connects to whom. Boxes and edges are buttons, and each stands for a question.
import { $, count, curve, el, fill, note, plain, shape } from "./dom.js";
import { arrange, course } from "./layout.js";

const signs = { fails: "✕", doubtful: "!" }, order = ["fails", "doubtful", "passes"];
const worstFirst = (a, b) => order.indexOf(a.outcome) - order.indexOf(b.outcome);
const edgeKey = e => `edge/${e.from}>${e.to}`;
let map = null, cells = new Map(), subject = "", questions = new Map(), chosenKey;

// questionOf returns the question of a box or an edge.
export const questionOf = key => questions.get(key);

// drawMap draws a state. The boxes are arranged anew only for another search, and when the first results arrive.
export function drawMap(state, search, chosen) {
  const now = JSON.stringify([state.namespace, search, state.map.basis, state.checked]);
  ({ map } = state);
  cells = arrange(map.edges, now === subject ? cells : new Map());
  [subject, chosenKey] = [now, chosen];
  questions = new Map([...map.edges.map(e => [edgeKey(e), e.question]),
    ...map.boxes.map(b => ["box/" + b.id, ask(b)])]);
  note("basis", {
    reading: "Asking the nodes for their connections…",
    flows: "From flows: recent connections to Services.",
    objects: "From the objects: paths from outside, and the calls that workloads are configured to make.",
  }[map.basis]);
  $("legend-observed").hidden = map.basis !== "flows";
  note("map-problem", map.problem ? "Connections may be missing: " + map.problem : "");
  const more = map.moreBoxes ? count(map.moreBoxes, "more box", "more boxes")
    : map.moreEdges && count(map.moreEdges, "more arrow");
  note("map-more", more ? `Failures first. Choose a namespace or use Find to see ${more}.`
    : map.boxes.length ? "" : search ? "Nothing matches." : "There is no Service.");
  paint();
}

// ask returns the question of a box: that of a troubled connection to it, or its own, or that of its worst edge.
function ask(box) {
  const edges = map.edges.filter(e => e.to === box.id || e.from === box.id).sort(worstFirst);
  const troubled = edges.find(e => e.to === box.id && e.outcome !== "passes");
  return troubled?.question ?? box.question ?? edges[0]?.question;
}

function paint() {
  if (!map || !$("map").clientWidth) return;
  const all = [...cells.values()], extent = of => Math.max(0, ...all.map(c => c[of] + 1));
  const columns = extent("column"), rows = extent("row");
  const room = $("sheet").clientWidth - 2 * parseFloat(getComputedStyle($("sheet")).paddingLeft) - 1;
  const pitch = Math.max(150, Math.min(280, room / (columns - .27))), gapX = Math.floor(pitch * .27);
  const grid = { width: Math.floor(pitch - gapX), height: 42, gapX, gapY: rows > 8 ? 14 : rows > 4 ? 30 : 60 };
  const loops = map.edges.some(e => cells.get(e.from).column === cells.get(e.to).column);
  const width = columns * (grid.width + gapX) - (loops ? gapX / 3 : gapX);
  Object.assign($("canvas").style, { width: Math.max(0, width) + "px", zoom: Math.max(.75, Math.min(1, room / width)),
    height: rows * (grid.height + grid.gapY) - grid.gapY / 3 + "px" });

  const used = new Set(all.map(c => `${c.column} ${c.row}`)), taken = (column, row) => used.has(`${column} ${row}`);
  const byID = new Map(map.boxes.map(b => [b.id, b])), cell = b => cells.get(b.id);
  const placed = map.boxes.filter(cell).sort((a, b) => cell(a).column - cell(b).column || cell(a).row - cell(b).row);
  fill($("boxes"), placed.map(b => {
    const button = boxButton(b), { column, row } = cell(b);
    Object.assign(button.style, { left: column * (grid.width + gapX) + "px", width: grid.width + "px",
      top: row * (grid.height + grid.gapY) + "px" });
    return button;
  }));
  // Failures are drawn last, so that no other edge covers them.
  fill($("edges"), map.edges.toSorted((a, b) => worstFirst(b, a)).map(e =>
    edgeButton(e, byID, course(cells.get(e.from), cells.get(e.to), grid, taken))));

  const [troubled, idle] = [true, false].map(is => map.boxes.filter(b => !cell(b) && (b.outcome !== "passes") === is));
  for (const [id, boxes] of [["troubled", troubled.sort(worstFirst)], ["idle", idle]]) {
    fill($(id), boxes.map(boxButton));
    $(id + "-part").hidden = !boxes.length;
  }
  highlight();
}

function boxButton(b) {
  const role = b.kind === "Service" ? "service" : b.kind === "outside" || b.kind === "nodes" ? "outside"
    : /^(Ingress|Gateway|.*Route)$/.test(b.kind) ? "entry" : "workload";
  const below = [b.detail ?? (b.kind !== b.name && b.kind), b.namespace].filter(Boolean).join(" · ");
  const label = [b.id, b.workload, b.detail, b.reason && `${b.outcome}: ${plain(b.reason)}`].filter(Boolean).join(", ");
  return el("button", { type: "button", class: "box " + role, "data-key": "box/" + b.id, "data-id": b.id,
    "data-outcome": b.outcome, "aria-label": label, title: label },
  el("strong", {}, b.name), below && el("span", {}, below), signs[b.outcome] && el("i", {}, signs[b.outcome]));
}

function edgeButton(e, boxes, { d, x, y, heading }) {
  const label = [`${boxes.get(e.from).id} to ${boxes.get(e.to).id}`, ...e.labels, e.observed ? "seen" : "declared",
    e.reason && `${e.outcome}: ${plain(e.reason)}`].filter(Boolean).join(", ");
  // The count is in no attribute, because a change there would replace the edge under the mouse.
  const tip = label + (e.connections ? `\n${count(e.connections, "connection")} open or just closed` : "");
  const line = curve(d, "line"), sign = signs[e.outcome];
  const at = sign && line.getPointAtLength(Math.max(line.getTotalLength() / 2, line.getTotalLength() - 120));
  return shape("g", { role: "button", tabindex: 0, class: e.observed ? "edge" : "edge declared", "aria-label": label,
    "data-key": edgeKey(e), "data-source": e.from, "data-target": e.to, "data-outcome": e.outcome },
  shape("title", {}, tip), curve(d, "reach"), line, curve(`M${x} ${y} l${-7 * heading} -4 v8 z`, "head"),
  sign && shape("circle", { cx: at.x, cy: at.y, r: 8 }), sign && shape("text", { x: at.x, y: at.y }, sign));
}

// highlight dims all but the neighborhood of one box or edge: the one that is pointed at, or else the chosen one.
function highlight() {
  const all = [...$("map").querySelectorAll("[data-key]")];
  const center = $("canvas").querySelector("[data-key]:hover") ?? $("canvas").querySelector(":focus-visible") ??
    all.find(e => e.dataset.key === chosenKey && $("canvas").contains(e));
  const id = center?.dataset.id;
  const edges = all.filter(e => e === center || id && (e.dataset.source === id || e.dataset.target === id));
  const ends = new Set(edges.flatMap(e => [e.dataset.source, e.dataset.target]).filter(Boolean));
  for (const e of all) {
    e.setAttribute("aria-pressed", e.dataset.key === chosenKey);
    e.toggleAttribute("data-far", !!center && !edges.includes(e) && !ends.has(e.dataset.id));
  }
}

for (const event of ["pointerover", "pointerleave", "focusin", "focusout"]) $("map").addEventListener(event, highlight);
$("edges").addEventListener("keydown", event => {
  if (event.key !== "Enter" && event.key !== " ") return;
  event.preventDefault();
  event.target.dispatchEvent(new MouseEvent("click", { bubbles: true }));
});
new ResizeObserver(paint).observe($("map"));
