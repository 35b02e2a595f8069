// @ts-check
// Zooming and panning of the map, by mouse, fingers and keyboard.
import { $ } from "./dom.js";

/** @import { Point, Rectangle } from "./routing.js" */
/** @typedef {{area: Rectangle, core: Rectangle}} Target If its area is too large for the window, its core is shown. */

const minZoom = 0.1;
const maxZoom = 2;
const readableZoom = 0.7; // a map opens no smaller than this, even if it then does not fit
const margin = 20; // pixels
const dragThreshold = 4; // pixels that the pointer may move during a click

const view = { x: 0, y: 0, zoom: 1 };
/** @type {Rectangle} */
let content = { x: 0, y: 0, width: 1, height: 1 };
/** @type {Target | undefined} */
let mostUrgent;
let movedByUser = false;

function apply() {
  $("canvas").style.transform = `translate(${view.x}px, ${view.y}px) scale(${view.zoom})`;
}

function fittingZoom() {
  const { clientWidth, clientHeight } = $("sheet");
  const zoom = Math.min((clientWidth - 2 * margin) / content.width, (clientHeight - 2 * margin) / content.height);
  return Math.max(minZoom, Math.min(1.15, zoom));
}

/**
 * centerOn centers an area, but shows no more empty space beside the map than it must.
 * @param {Rectangle} area
 */
function centerOn(area) {
  /** @type {(position: "x" | "y", size: "width" | "height", room: number) => number} */
  const offset = (position, size, room) => {
    const centered = (/** @type {Rectangle} */ r) => room / 2 - (r[position] + r[size] / 2) * view.zoom;
    const highest = margin - content[position] * view.zoom;
    const lowest = room - margin - (content[position] + content[size]) * view.zoom;
    return lowest >= highest ? centered(content) : Math.max(lowest, Math.min(highest, centered(area)));
  };

  view.x = offset("x", "width", $("sheet").clientWidth);
  view.y = offset("y", "height", $("sheet").clientHeight);
  apply();
}

/** @param {Target} target */
function partToShow({ area, core }) {
  const zoom = Math.max(view.zoom, readableZoom);
  const fits = area.width * zoom + margin <= $("sheet").clientWidth &&
    area.height * zoom + margin <= $("sheet").clientHeight;
  return fits ? area : core;
}

/** @param {Rectangle} area */
function isVisible(area) {
  const [x, y] = [view.x + area.x * view.zoom, view.y + area.y * view.zoom];
  return x >= 0 && x + area.width * view.zoom <= $("sheet").clientWidth &&
    y >= 0 && y + area.height * view.zoom <= $("sheet").clientHeight;
}

/** showStart shows the whole map. If that is too small to read, it shows the worst problem, or else the first boxes. */
export function showStart() {
  movedByUser = false;
  view.zoom = Math.max(readableZoom, fittingZoom());
  centerOn(mostUrgent ? partToShow(mostUrgent) : { ...content, width: 0, height: 0 });
}

/**
 * setContent says what the map covers, and where its worst problem is. The view moves only if that problem is out of
 * sight, and the user has not chosen a view.
 * @param {Rectangle} all
 * @param {Target} [urgent]
 */
export function setContent(all, urgent) {
  [content, mostUrgent] = [all, urgent];
  if (urgent && !movedByUser && !isVisible(partToShow(urgent))) showStart();
}

/**
 * reveal pans to a box or an edge if it is out of sight, or too small to read.
 * @param {Target} target
 */
export function reveal(target) {
  const area = partToShow(target);
  if (isVisible(area) && view.zoom >= readableZoom) return;
  movedByUser = true;
  view.zoom = Math.max(view.zoom, readableZoom);
  centerOn(area);
}

/**
 * @param {number} dx
 * @param {number} dy
 */
function pan(dx, dy) {
  movedByUser = true;
  view.x += dx;
  view.y += dy;
  apply();
}

/**
 * zoomBy zooms around a point of the window, by default the middle of the map.
 * @param {number} factor
 * @param {Point} [around]
 */
function zoomBy(factor, around) {
  const sheet = $("sheet").getBoundingClientRect();
  const x = around ? around.x - sheet.left : sheet.width / 2;
  const y = around ? around.y - sheet.top : sheet.height / 2;
  const change = Math.max(minZoom, Math.min(maxZoom, view.zoom * factor)) / view.zoom;

  view.zoom *= change;
  pan((x - view.x) * (1 - change), (y - view.y) * (1 - change));
}

function fit() {
  movedByUser = true;
  view.zoom = fittingZoom();
  centerOn(content);
}

/** @type {Map<number, Point>} The mouse or the fingers that are down, with their last positions. */
const pointers = new Map();
let dragged = false;

/** @param {PointerEvent} event */
function drag(event) {
  const last = pointers.get(event.pointerId);
  if (!last) return;

  const now = { x: event.clientX, y: event.clientY };
  if (!dragged && Math.hypot(now.x - last.x, now.y - last.y) < dragThreshold) return;
  dragged = true;
  pointers.set(event.pointerId, now);

  const other = [...pointers].find(([id]) => id !== event.pointerId)?.[1];
  if (!other) return pan(now.x - last.x, now.y - last.y);

  const distanceTo = (/** @type {Point} */ p) => Math.max(1, Math.hypot(p.x - other.x, p.y - other.y));
  zoomBy(distanceTo(now) / distanceTo(last), other);
}

$("sheet").addEventListener("pointerdown", event => {
  if (event.button !== 0) return;
  dragged = pointers.size > 0;
  pointers.set(event.pointerId, { x: event.clientX, y: event.clientY });
});
addEventListener("pointermove", drag);
addEventListener("pointerup", event => pointers.delete(event.pointerId));
addEventListener("pointercancel", event => pointers.delete(event.pointerId));

// A drag that ends on a box does not choose it. The clicks of the keyboard have no detail.
$("sheet").addEventListener("click", event => dragged && event.detail && event.stopPropagation(), true);

$("sheet").addEventListener("wheel", event => {
  event.preventDefault();
  const pixels = event.deltaMode === WheelEvent.DOM_DELTA_PIXEL ? event.deltaY : 20 * event.deltaY;
  zoomBy(Math.exp(-pixels / (event.ctrlKey ? 100 : 500)), { x: event.clientX, y: event.clientY }); // ctrlKey: a pinch
}, { passive: false });

/** @type {Record<string, (() => void) | undefined>} */
const keyActions = {
  "ArrowLeft": () => pan(80, 0),
  "ArrowRight": () => pan(-80, 0),
  "ArrowUp": () => pan(0, 80),
  "ArrowDown": () => pan(0, -80),
  "+": () => zoomBy(1.25),
  "=": () => zoomBy(1.25),
  "-": () => zoomBy(0.8),
  "0": fit,
};
$("map").addEventListener("keydown", event => {
  const action = keyActions[event.key];
  if (!action || event.ctrlKey || event.metaKey || event.altKey) return;
  event.preventDefault();
  action();
});

$("zoom-in").addEventListener("click", () => zoomBy(1.25));
$("zoom-out").addEventListener("click", () => zoomBy(0.8));
$("fit").addEventListener("click", fit);
new ResizeObserver(() => movedByUser || showStart()).observe($("sheet"));
