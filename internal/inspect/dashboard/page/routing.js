// @ts-check
// The lines of the map's edges. A line bends only between two columns, and passes a column through an empty cell or
// between two rows. So it never runs behind a box. Lines that share a place get their own lanes.
import { grid } from "./layout.js";

/** @import { Edge } from "./types.js" */
/** @import { Cell } from "./layout.js" */
/** @typedef {{x: number, y: number}} Point */
/** @typedef {Point & {width: number, height: number}} Rectangle */
/**
 * @typedef {object} Lane Where a line leaves a box, passes a column, or enters a box.
 * @property {string} place Lanes with the same place must not overlap.
 * @property {number} y
 * @property {number} x1 Where the line begins to run straight.
 * @property {number} x2 Where it bends again.
 */
/**
 * @typedef {object} Route
 * @property {Edge} edge
 * @property {string} d The SVG path.
 * @property {string} head The SVG path of the arrowhead.
 * @property {Point} [origin] For an edge from outside, the middle of the word "outside".
 * @property {Point[]} spots Places for a label, the best first.
 */

/** An edge from outside is a short arrow before its destination, so that no line must cross the whole map. */
export const outsideID = "outside";
const arrowLength = 7;

/** @param {number} column */
export const left = column => column * (grid.width + grid.gapX);

/** @param {number} row */
export const top = row => row * (grid.height + grid.gapY);

/** @param {number} row */
const middle = row => top(row) + grid.height / 2;

/**
 * routeEdges returns the line of each edge.
 * @param {Edge[]} edges
 * @param {Map<string, Cell>} cells
 * @returns {Route[]}
 */
export function routeEdges(edges, cells) {
  const taken = new Set([...cells.values()].map(c => `${c.column} ${c.row}`));
  const cellOf = (/** @type {string} */ id) => /** @type {Cell} */ (cells.get(id));
  const courses = new Map(edges.filter(e => e.from !== outsideID)
    .map(e => [e, lanesBetween(cellOf(e.from), cellOf(e.to), taken)]));
  spreadLanes([...courses.values()]);

  const usedPlaces = new Set([...courses.values()].flat().map(lane => lane.place));
  return edges.map(edge => {
    const lanes = courses.get(edge);
    return lanes ? curvedRoute(edge, lanes) : stubRoute(edge, cellOf(edge.to), usedPlaces);
  });
}

/**
 * side returns a lane at the right (1) or left (-1) side of a box.
 * @param {Cell} cell
 * @param {number} direction
 * @returns {Lane}
 */
function side(cell, direction) {
  const x = left(cell.column) + (direction > 0 ? grid.width : 0);
  return { place: `${x} ${cell.row}`, y: middle(cell.row), x1: x, x2: x };
}

/**
 * @param {Cell} from
 * @param {Cell} to
 * @param {Set<string>} taken
 */
function lanesBetween(from, to, taken) {
  const heading = Math.sign(to.column - from.column);
  if (heading === 0) return [side(from, 1), side(to, 1)];

  const lanes = [side(from, heading)];
  for (let column = from.column + heading; column !== to.column; column += heading) {
    // Run in the destination's row if that is free. Otherwise use the gap beside it, on the side of the source.
    const row = taken.has(`${column} ${to.row}`) ? to.row + (from.row < to.row ? -0.5 : 0.5) : to.row;
    const [x1, x2] = [side({ column, row }, -heading).x1, side({ column, row }, heading).x1];
    lanes.push({ place: `through ${column} ${row}`, y: middle(row), x1, x2 });
  }
  return [...lanes, side(to, -heading)];
}

/**
 * spreadLanes moves apart the lanes that share a place. It orders them by their neighbors, so that few lines cross.
 * @param {Lane[][]} courses
 */
function spreadLanes(courses) {
  const all = courses.flatMap(lanes => lanes.map((lane, i) => {
    const neighbors = [lanes[i - 1], lanes[i + 1]].map(other => (other ?? lane).y);
    return { lane, pull: neighbors[0] + neighbors[1] + (lanes[0].y + lanes[lanes.length - 1].y) / 100 };
  }));

  for (const [place, sharing] of Map.groupBy(all, ({ lane }) => lane.place)) {
    const room = place.endsWith(".5") ? grid.gapY - 12 : grid.height - 8;
    const step = Math.min(15, room / sharing.length);
    sharing.sort((a, b) => a.pull - b.pull);
    sharing.forEach(({ lane }, i) => lane.y += step * (i - (sharing.length - 1) / 2));
  }
}

/**
 * stubRoute returns a short arrow that enters a box from the left, or from above if other lines are in the way.
 * @param {Edge} edge
 * @param {Cell} to
 * @param {Set<string>} usedPlaces
 * @returns {Route}
 */
function stubRoute(edge, to, usedPlaces) {
  const entry = side(to, -1);
  if (!usedPlaces.has(entry.place) && !usedPlaces.has(side({ ...to, column: to.column - 1 }, 1).place)) {
    const { x1: x, y } = entry;
    const spots = [18, -18].map(dy => ({ x: x - 46, y: y + dy }));
    return { edge, d: `M${x - 26} ${y} H${x - arrowLength}`, head: arrowhead(x, y, 1), origin: { x: x - 50, y }, spots };
  }

  const [x, y] = [left(to.column) + grid.width - 44, top(to.row)];
  const origin = { x, y: y - 23 };
  return { edge, d: `M${x} ${y - 14} v7`, head: `M${x} ${y} l-4 -8 h8 z`, origin, spots: [{ x: x + 56, y: y - 23 }] };
}

/**
 * @param {number} x
 * @param {number} y
 * @param {number} heading 1 for an arrow to the right, and -1 for one to the left.
 */
const arrowhead = (x, y, heading) => `M${x} ${y} l${-8 * heading} -4 v8 z`;

/**
 * @param {Edge} edge
 * @param {Lane[]} lanes
 * @returns {Route}
 */
function curvedRoute(edge, lanes) {
  const [first, last] = [lanes[0], lanes[lanes.length - 1]];
  const heading = Math.sign(last.x1 - first.x1) || -1;
  let d = `M${first.x2} ${first.y}`;
  /** @type {Point[]} */
  const onStraights = [];
  /** @type {Point[]} */
  const onBends = [];
  /** @type {Point[]} */
  let nearTip = [];

  lanes.slice(1).forEach((lane, i) => {
    const from = { x: lanes[i].x2, y: lanes[i].y };
    const to = { x: lane === last ? lane.x1 - heading * arrowLength : lane.x1, y: lane.y };
    const bendX = first.x1 === last.x1 ? from.x + grid.gapX * 0.6 : (from.x + to.x) / 2;
    d += ` C${bendX} ${from.y} ${bendX} ${to.y} ${to.x} ${to.y}`;
    onBends.unshift(...[0.5, 0.62, 0.38, 0.72, 0.28].map(t => pointOnBend(from, to, bendX, t)));
    nearTip = [0.85, 0.75, 0.65].map(t => pointOnBend(from, to, bendX, t));

    if (lane !== last) {
      d += ` H${lane.x2}`;
      onStraights.unshift(...[0.8, 0.45, 0.1].map(t => ({ x: lane.x1 + t * (lane.x2 - lane.x1), y: lane.y })));
    }
  });

  // The sign of a problem goes beside the box that it is about.
  const atTip = edge.outcome === "passes" ? [] : nearTip;
  return { edge, d, head: arrowhead(last.x1, last.y, heading), spots: [...atTip, ...onStraights, ...onBends] };
}

/**
 * pointOnBend returns the point at t, from 0 to 1, of a cubic curve whose two control points are at bendX.
 * @param {Point} from
 * @param {Point} to
 * @param {number} bendX
 * @param {number} t
 */
function pointOnBend(from, to, bendX, t) {
  const u = 1 - t;
  return {
    x: u ** 3 * from.x + 3 * u * t * bendX + t ** 3 * to.x,
    y: (u ** 3 + 3 * u * u * t) * from.y + (t ** 3 + 3 * u * t * t) * to.y,
  };
}

/**
 * placeLabel finds a spot on a line that no other label covers, and adds it to used.
 * @param {Route} route
 * @param {number} width
 * @param {Rectangle[]} used
 * @returns {Point & {crowded: boolean}}
 */
export function placeLabel(route, width, used) {
  const height = 15;
  /** @param {Point} spot */
  const isFree = spot => used.every(other =>
    Math.abs(other.x - spot.x) >= (other.width + width) / 2 || Math.abs(other.y - spot.y) >= (other.height + height) / 2);

  const spot = route.spots.find(isFree);
  if (spot) used.push({ ...spot, width, height });
  return { ...spot ?? route.spots[0], crowded: !spot };
}
