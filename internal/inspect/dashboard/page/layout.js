// @ts-check
// The cells of the map's boxes in a grid. Each namespace is a rectangle of cells, in which connections run from left to
// right. A box keeps its cell when data arrives, so that the picture does not move under the mouse.

/** @import { Box, Edge } from "./types.js" */
/** @typedef {{column: number, row: number}} Cell */
/** @typedef {Cell & {namespace: string, columns: number, rows: number}} Frame The cells of one namespace. */
/** @typedef {{cells: Map<string, Cell>, columns: number, rows: number}} Block Cells that start at column 0, row 0. */

/** The sizes of the grid, in pixels. */
export const grid = { width: 168, height: 54, gapX: 84, gapY: 46 };

/** maxColumns folds long chains of connections, so that a namespace stays about as wide as a screen. */
const maxColumns = 6;

/** @param {Box} box */
const namespaceOf = box => box.namespace ?? "";

/**
 * @param {Cell} a
 * @param {Cell} b
 */
const distance = (a, b) => 2 * Math.abs(a.column - b.column) + Math.abs(a.row - b.row);

/** @param {number[]} values */
const sum = values => values.reduce((total, value) => total + value, 0);

/** @param {Frame} frame */
function* cellsOf(frame) {
  for (let row = frame.row; row < frame.row + frame.rows; row++) {
    for (let column = frame.column; column < frame.column + frame.columns; column++) yield { column, row };
  }
}

/**
 * @param {Frame} a
 * @param {Frame} b
 */
const overlap = (a, b) => a.column < b.column + b.columns && b.column < a.column + a.columns &&
  a.row < b.row + b.rows && b.row < a.row + a.rows;

export class Layout {
  /** @type {Map<string, Cell>} The cell of each box, by its ID. */
  cells = new Map();
  /** @type {Frame[]} */
  frames = [];
  #aspect;

  /** @param {number} aspect The width of the window divided by its height. */
  constructor(aspect) {
    this.#aspect = aspect;
  }

  /**
   * update gives the new boxes a cell, and frees the cells of those that are gone. It moves no box.
   * @param {Box[]} boxes
   * @param {Edge[]} edges
   */
  update(boxes, edges) {
    const ids = new Set(boxes.map(b => b.id));
    this.cells = new Map([...this.cells].filter(([id]) => ids.has(id)));
    this.frames = this.frames.flatMap(frame => this.#shrunk(frame));

    // Failures are placed first, so that they are in the corner at which a large map opens.
    const fails = (/** @type {Box[]} */ group) => Number(group.some(b => b.outcome === "fails"));
    const groups = [...Map.groupBy(boxes.filter(b => !this.cells.has(b.id)), namespaceOf)];
    const many = groups.length > 4;
    groups.sort(([, a], [, b]) => (many ? fails(b) - fails(a) : 0) || b.length - a.length);

    for (const [namespace, group] of groups) {
      const rest = group.filter(box => !this.#addToFrame(box, edges));
      if (rest.length) this.#addFrame(namespace, arrangeBlock(rest, edges), edges);
    }
  }

  /**
   * shrunk returns a frame without its empty margins, or nothing if it has no box.
   * @param {Frame} frame
   * @returns {Frame[]}
   */
  #shrunk(frame) {
    const inside = [...this.cells.values()].filter(cell => overlap(frame, { ...frame, ...cell, columns: 1, rows: 1 }));
    if (!inside.length) return [];

    const column = Math.min(...inside.map(c => c.column));
    const row = Math.min(...inside.map(c => c.row));
    const columns = Math.max(...inside.map(c => c.column)) - column + 1;
    const rows = Math.max(...inside.map(c => c.row)) - row + 1;
    return [{ namespace: frame.namespace, column, row, columns, rows }];
  }

  /**
   * addToFrame puts a box into a frame of its namespace, near its neighbors. The frame may grow by a row or a column.
   * @param {Box} box
   * @param {Edge[]} edges
   * @returns {boolean} Whether there was room.
   */
  #addToFrame(box, edges) {
    const taken = new Set([...this.cells.values()].map(c => `${c.column} ${c.row}`));
    const cost = this.#linkCost([box.id], edges);

    let best;
    for (const frame of this.frames.filter(f => f.namespace === namespaceOf(box))) {
      const options = [frame, { ...frame, rows: frame.rows + 1 }, { ...frame, columns: frame.columns + 1 }];
      for (const [growth, grown] of options.entries()) {
        if (this.frames.some(other => other !== frame && overlap(other, grown))) continue;

        for (const cell of cellsOf(grown)) {
          if (taken.has(`${cell.column} ${cell.row}`)) continue;
          const total = 3 * growth + cost(() => cell) - cell.row / 100;
          if (!best || total < best.total) best = { total, cell, frame, grown };
        }
      }
    }

    if (!best) return false;
    Object.assign(best.frame, best.grown);
    this.cells.set(box.id, best.cell);
    return true;
  }

  /**
   * addFrame puts a block where it enlarges the map least, and near the boxes that it is connected to.
   * @param {string} namespace
   * @param {Block} block
   * @param {Edge[]} edges
   */
  #addFrame(namespace, block, edges) {
    const columns = Math.max(0, ...this.frames.map(f => f.column + f.columns));
    const rows = Math.max(0, ...this.frames.map(f => f.row + f.rows));
    const cost = this.#linkCost([...block.cells.keys()], edges);
    /** @type {(id: string, corner: Cell) => Cell} */
    const cellAt = (id, corner) => {
      const { column, row } = /** @type {Cell} */ (block.cells.get(id));
      return { column: column + corner.column, row: row + corner.row };
    };

    let best = { total: Infinity, frame: { namespace, column: 0, row: rows, columns: 0, rows: 0 } };
    for (const corner of cellsOf({ namespace, column: 0, row: 0, columns: columns + 1, rows: rows + 1 })) {
      const frame = { namespace, ...corner, columns: block.columns, rows: block.rows };
      if (this.frames.some(other => overlap(other, frame))) continue;

      // The window must be this many pixels wide to show everything.
      const width = Math.max(columns, frame.column + frame.columns) * (grid.width + grid.gapX);
      const height = Math.max(rows, frame.row + frame.rows) * (grid.height + grid.gapY);
      const needed = Math.max(width, height * this.#aspect, 1250);
      const total = needed / 10 + cost(id => cellAt(id, corner)) + (corner.row + corner.column) / 10;
      if (total < best.total) best = { total, frame };
    }

    this.frames.push(best.frame);
    for (const id of block.cells.keys()) this.cells.set(id, cellAt(id, best.frame));
  }

  /**
   * linkCost returns a function that rates cells for these boxes by their edges to the boxes that have a cell. An edge
   * is best if it leads straight to the next column.
   * @param {string[]} ids
   * @param {Edge[]} edges
   * @returns {(cellOf: (id: string) => Cell) => number}
   */
  #linkCost(ids, edges) {
    /** @type {{id: string, ideal: Cell}[]} */
    const wishes = [];
    for (const e of edges) {
      const [from, to] = [this.cells.get(e.from), this.cells.get(e.to)];
      if (from && ids.includes(e.to)) wishes.push({ id: e.to, ideal: { ...from, column: from.column + 1 } });
      if (to && ids.includes(e.from)) wishes.push({ id: e.from, ideal: { ...to, column: to.column - 1 } });
    }
    return cellOf => sum(wishes.map(({ id, ideal }) => distance(cellOf(id), ideal)));
  }
}

/**
 * arrangeBlock arranges the boxes of one namespace. Those without any connection fill the rows at the bottom.
 * @param {Box[]} boxes
 * @param {Edge[]} allEdges
 * @returns {Block}
 */
function arrangeBlock(boxes, allEdges) {
  const ids = new Set(boxes.map(b => b.id));
  const edges = allEdges.filter(e => ids.has(e.from) && ids.has(e.to));
  const components = connectedComponents(edges).map(part => arrangeComponent(part));

  // Boxes that connect only to other namespaces come before the idle ones, and failures before both.
  const connected = new Set(allEdges.flatMap(e => [e.from, e.to]));
  const urgency = (/** @type {Box} */ b) => 2 * Number(b.outcome !== "passes") + Number(connected.has(b.id));
  const single = boxes.filter(b => !components.some(c => c.cells.has(b.id)))
    .sort((a, b) => urgency(b) - urgency(a))
    .map(b => ({ cells: new Map([[b.id, { column: 0, row: 0 }]]), columns: 1, rows: 1 }));

  // Fill shelves from left to right. A cell is much wider than high, so few columns make a square.
  const parts = [...components.sort((a, b) => b.rows - a.rows), ...single];
  const area = sum(parts.map(p => p.columns * p.rows));
  const width = Math.max(Math.round(Math.sqrt(area / 1.6)), ...parts.map(p => p.columns));

  /** @type {Block} */
  const block = { cells: new Map(), columns: 0, rows: 0 };
  let corner = { column: 0, row: 0 };
  for (const part of parts) {
    if (corner.column + part.columns > width) corner = { column: 0, row: block.rows };
    for (const [id, cell] of part.cells) {
      block.cells.set(id, { column: corner.column + cell.column, row: corner.row + cell.row });
    }
    corner.column += part.columns;
    block.columns = Math.max(block.columns, corner.column);
    block.rows = Math.max(block.rows, corner.row + part.rows);
  }
  return block;
}

/**
 * connectedComponents splits edges into the sets that share no box.
 * @param {Edge[]} edges
 */
function connectedComponents(edges) {
  /** @type {Map<string, string>} */
  const parent = new Map();
  /** @type {(id: string) => string} */
  const root = id => parent.has(id) ? root(parent.get(id) ?? id) : id;

  for (const e of edges) {
    if (root(e.from) !== root(e.to)) parent.set(root(e.to), root(e.from));
  }
  return [...Map.groupBy(edges, e => root(e.from)).values()];
}

/**
 * arrangeComponent gives each box a column, and then swaps boxes within their columns while that shortens the edges.
 * @param {Edge[]} edges
 * @returns {Block}
 */
function arrangeComponent(edges) {
  /** @type {Map<string, Cell>} */
  const cells = new Map();
  /** @type {(Cell | undefined)[][]} */
  const stacks = [];
  for (const [id, column] of foldColumns(assignColumns(edges))) {
    const stack = stacks[column] ??= [];
    const cell = { column, row: stack.length };
    stack.push(cell);
    cells.set(id, cell);
  }

  const rows = Math.max(...stacks.flatMap(stack => stack.length));
  const links = edges.map(e => /** @type {[Cell, Cell]} */ ([cells.get(e.from), cells.get(e.to)]));
  const linksOf = new Map([...cells.values()].map(cell => [cell, links.filter(ends => ends.includes(cell))]));
  /** @param {Cell | undefined} cell */
  const cost = cell => sum((cell && linksOf.get(cell) || []).map(([a, b]) => Math.abs(a.row - b.row) ** 1.5));

  for (let round = 0, moved = true; moved && round < 20; round++) {
    moved = false;
    for (const cell of cells.values()) {
      const stack = stacks[cell.column];
      for (let row = 0; row < rows; row++) {
        const [other, oldRow] = [stack[row], cell.row];
        const before = cost(cell) + cost(other);
        swap(stack, oldRow, row);
        if (cost(cell) + cost(other) < before - 0.001) moved = true;
        else swap(stack, oldRow, row);
      }
    }
  }
  return { cells, columns: stacks.length, rows };
}

/**
 * @param {(Cell | undefined)[]} stack The cells of one column, by row.
 * @param {number} a
 * @param {number} b
 */
function swap(stack, a, b) {
  [stack[a], stack[b]] = [stack[b], stack[a]];
  for (const row of [a, b]) {
    const cell = stack[row];
    if (cell) cell.row = row;
  }
}

/**
 * foldColumns splits each column that is much higher than the map is wide, as when many clients share one database.
 * @param {Map<string, number>} columns
 */
function foldColumns(columns) {
  const maxRows = Math.max(12, Math.ceil(Math.sqrt(2 * columns.size)));
  /** @type {Map<string, number>} */
  const folded = new Map();
  let first = 0;
  for (const [, stack] of [...Map.groupBy(columns, ([, column]) => column)].sort(([a], [b]) => a - b)) {
    const parts = Math.ceil(stack.length / maxRows);
    stack.forEach(([id], i) => folded.set(id, first + Math.floor(i * parts / stack.length)));
    first += parts;
  }
  return folded;
}

/**
 * assignColumns puts each box to the right of its clients, and a box without clients next to its first destination.
 * @param {Edge[]} edges
 * @returns {Map<string, number>} The boxes are in the order of a depth-first search, which keeps neighbors together.
 */
function assignColumns(edges) {
  const outgoing = Map.groupBy(edges, e => e.from);
  const called = new Set(edges.map(e => e.to));

  // In the reversed order in which the search leaves the boxes, only the edges that close a cycle lead backwards.
  /** @type {Map<string, number>} */
  const columns = new Map();
  /** @type {string[]} */
  const order = [];
  /** @param {string} id */
  const visit = id => {
    if (columns.has(id)) return;
    columns.set(id, 0);
    for (const e of outgoing.get(id) ?? []) visit(e.to);
    order.unshift(id);
  };
  [...outgoing.keys()].sort((a, b) => Number(called.has(a)) - Number(called.has(b))).forEach(visit);

  const position = new Map(order.map((id, i) => [id, i]));
  const columnOf = (/** @type {string} */ id) => columns.get(id) ?? 0;
  /** @type {(id: string, i: number) => string[]} */
  const ahead = (id, i) => (outgoing.get(id) ?? []).map(e => e.to).filter(to => (position.get(to) ?? 0) > i);

  order.forEach((id, i) => {
    for (const to of ahead(id, i)) columns.set(to, Math.min(maxColumns - 1, Math.max(columnOf(to), columnOf(id) + 1)));
  });
  order.forEach((id, i) => {
    const next = ahead(id, i).map(columnOf);
    if (columnOf(id) === 0 && next.length) columns.set(id, Math.min(...next) - 1);
  });
  return columns;
}
