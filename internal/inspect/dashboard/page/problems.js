// @ts-check
// The headline, the list of problems, and what they are based on.
import { $, count, el, fill, note, prose } from "./dom.js";
import { signs } from "./map.js";

/** @import { Problem, State } from "./types.js" */

/** @param {State} state */
export function drawProblems(state) {
  const [outcome, text] = headlineOf(state);
  const scope = `${count(state.total, "Service")} on ${count(state.nodes.length, "node")}`;
  showHeadline(outcome, text, state.namespace ? `${scope}, in namespace ${state.namespace}` : scope);

  fill($("problems"), state.problems.map(problemItem));
  const omitted = state.failures + state.warnings - state.problems.length;
  note("more-problems", omitted ? `Choose a namespace to see ${count(omitted, "more problem")}.` : "");

  const { watched, unwatched, counted } = state.coverage;
  fill($("watched"), [
    ...section("Watched", watched),
    ...section("Not watched", unwatched),
    ...section("Not checked", state.notChecked),
    ...section("Counted, but no problem", counted),
  ]);
}

/**
 * @param {State} state
 * @returns {[outcome: string, text: string]}
 */
function headlineOf({ failures, warnings, checked, coverage, outage }) {
  const found = [failures && count(failures, "failure"), warnings && count(warnings, "warning")].filter(Boolean);
  if (outage) return ["unknown", "The cluster does not answer"];
  if (found.length) return [failures ? "fails" : "doubtful", found.join(", ")];
  if (coverage.loading) return ["unknown", "Looking for problems…"];
  if (!checked) return ["unknown", "The check has failed"];
  return ["passes", "No problems"];
}

/**
 * @param {string} outcome
 * @param {string} text
 * @param {string} scope
 */
export function showHeadline(outcome, text, scope) {
  $("summary").dataset.outcome = outcome;
  fill($("summary"), [el("strong", {}, text), document.createTextNode(" "), el("span", {}, scope)]);
  document.title = `${text} · minato`;
}

/**
 * @param {string} title
 * @param {string[]} lines
 */
const section = (title, lines) =>
  lines.length ? [el("dt", {}, title), ...lines.map(line => el("dd", {}, ...prose(line)))] : [];

/** @param {Problem} p */
function problemItem(p) {
  return el("li", { "data-outcome": p.outcome },
    el("button", { "type": "button", "data-key": "problem/" + p.id, "data-problem": p.id },
      el("i", { "role": "img", "aria-label": p.outcome === "fails" ? "failure" : "warning" }, signs[p.outcome]),
      el("span", { class: "subject" }, ...p.subject.split(/(?<=→)/).map(part => el("span", {}, part)))),
    el("p", { class: "cause" }, ...prose(p.cause)),
    p.fix && el("p", {}, el("b", {}, "Fix "), el("span", { class: "fix" }, ...prose(p.fix))),
    p.yaml && el("details", {}, el("summary", { "data-key": "yaml/" + p.id }, "YAML"), el("pre", {}, p.yaml)),
    ...p.effects.map(text => el("p", { class: "effect" }, text)),
    sinceElement(p));
}

/** @param {Problem} p */
function sinceElement(p) {
  const since = new Date(p.since * 1000);
  const isToday = since.toDateString() === new Date().toDateString();
  const time = isToday ? since.toLocaleTimeString() : since.toLocaleString();
  return el("time", { datetime: since.toISOString() }, `since ${time}${p.mayBeOlder ? " or earlier" : ""}`);
}
