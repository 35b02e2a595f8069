// @ts-check
// Elements are made only here. Text never becomes markup.

/** @typedef {Record<string, string | number | boolean | undefined>} Attributes */
/** @typedef {Node | string | false | 0 | undefined} Child */

/** @param {string} id */
export const $ = id => /** @type {HTMLElement} */ (document.getElementById(id));

/**
 * field returns an input or a select element.
 * @param {string} id
 */
export const field = id => /** @type {HTMLInputElement} */ ($(id));

/**
 * el makes an element. It leaves out attributes and children that are missing or false, and empty children.
 * @param {string} tag
 * @param {Attributes} attributes
 * @param {Child[]} children
 */
export const el = (tag, attributes = {}, ...children) => complete(document.createElement(tag), attributes, children);

/**
 * shape is el for a part of a drawing.
 * @param {string} tag
 * @param {Attributes} attributes
 * @param {Child[]} children
 */
export const shape = (tag, attributes = {}, ...children) =>
  complete(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);

/**
 * @template {Element} E
 * @param {E} e
 * @param {Attributes} attributes
 * @param {Child[]} children
 */
function complete(e, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (value !== undefined && value !== false) e.setAttribute(name, value === true ? "" : String(value));
  }
  for (const child of children) {
    if (child) e.append(child);
  }
  return e;
}

/**
 * curve makes a line of a drawing.
 * @param {string} d
 * @param {string} kind
 */
export const curve = (d, kind) => shape("path", { d, class: kind });

const quoted = /`([^`]+)`/g;

/** prose returns the children for a message of minato, which has its commands between backticks. */
export const prose = (text = "") => text.split(quoted).map((part, i) => i % 2 ? el("code", {}, part) : part);

/**
 * plain is prose for an attribute.
 * @param {string} text
 */
export const plain = text => text.replace(quoted, "$1");

/**
 * say sets the text of an element. A screen reader would repeat an unchanged text that is set again.
 * @param {string} id
 * @param {string} text
 */
export function say(id, text, kind = $(id).className) {
  if ($(id).textContent !== plain(text)) $(id).replaceChildren(...prose(text));
  $(id).className = kind;
}

/**
 * note is say for an element that is hidden while it has no text.
 * @param {string} id
 * @param {string} text
 */
export function note(id, text) {
  say(id, text);
  $(id).hidden = !text;
}

/**
 * fill gives a list these children. It keeps the elements that have not changed, so that an update does not take away
 * the focus, the selected text, or the button under a pressed mouse.
 * @param {Element} list
 * @param {Node[]} children
 */
export function fill(list, children) {
  const focused = document.activeElement?.getAttribute("data-key");
  merge(list, children);
  if (focused && document.activeElement === document.body) byKey(focused)?.focus({ preventScroll: true });
}

/**
 * @param {Node} parent
 * @param {Node[]} children
 */
function merge(parent, children) {
  children.forEach((child, i) => {
    const old = parent.childNodes[i];
    if (!old) parent.appendChild(child);
    else if (!alike(old, child)) old.replaceWith(child);
    else merge(old, [...child.childNodes]);
  });
  while (parent.childNodes.length > children.length) parent.lastChild?.remove();
}

/**
 * alike compares two nodes without their children, and without the marks that are set after drawing.
 * @param {Node} old
 * @param {Node} next
 */
function alike(old, next) {
  const bare = old.cloneNode();
  if (bare instanceof Element) {
    for (const mark of ["aria-pressed", "data-reached", "data-far", "data-near"]) bare.removeAttribute(mark);
  }
  if (bare instanceof HTMLDetailsElement && next instanceof HTMLDetailsElement) bare.open = next.open; // the user's choice
  return bare.isEqualNode(next.cloneNode());
}

/**
 * @param {string} key
 * @returns {HTMLElement | null}
 */
export const byKey = key => document.querySelector(`[data-key="${CSS.escape(key)}"]`);

/**
 * @param {number} n
 * @param {string} one
 */
export const count = (n, one, many = one + "s") => `${n.toLocaleString("en")} ${n === 1 ? one : many}`;
