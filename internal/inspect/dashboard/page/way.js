// The answer to a question: its verdict, the drawing of the way, and the text of `minato explain`.
import { $, count, curve, el, fill, prose, say } from "./dom.js";

// showAnswer shows an answer of the server. A message is an answer with only a verdict and a text.
export function showAnswer(answer, kind = "quiet") {
  const { verdict = "", doubtful, unknown, cause, cure, text = "", way = [], advice = [], notChecked = [] } = answer;
  say("verdict", unknown ? "unknown: " + unknown : doubtful ? verdict + ", but doubtful" : verdict, kind);
  fill($("diagnosis"), [...remarks("cause", cause ? [cause] : []), ...remarks("fix", cure ? [cure] : [])]);
  $("diagnosis").dataset.kind = kind;
  fill($("way"), way.map(stepItem));
  fill($("remarks"), [...remarks("try", advice), ...remarks("not checked", notChecked)]);
  // Each line is a block of its own, so that a long value wraps below itself and not below its label.
  $("answer").style.setProperty("--label", `${/^verdict +/.exec(text)?.[0].length ?? 0}ch`);
  fill($("answer"), text ? text.split(/(?<=\n)/).map(line => el("span", {}, ...prose(line))) : []);
  drawArrows();
}

const remarks = (label, all) =>
  all.length ? [el("dt", {}, label), ...all.map(text => el("dd", {}, ...prose(text)))] : [];

function stepItem(step) {
  return el("li", { "data-role": step.role }, el("span", { class: "role" }, step.role),
    el("div", { class: "places" }, ...step.places.map(placeBox)),
    step.more && el("span", { class: "quiet rest" }, `and ${count(step.more, "more node")}`));
}

function placeBox(place) {
  return el("div", { class: "place", "data-outcome": place.outcome, "data-hop": !!place.hop },
    place.caption && el("span", { class: "caption" }, place.caption),
    ...place.stops.map(stop => el("div", { class: "stop", "data-outcome": stop.outcome },
      el("strong", {}, stop.title), ...stop.details.map(line => el("span", {}, ...prose(line))))),
    place.more && el("span", { class: "quiet" }, `and ${place.more} more`));
}

// drawArrows joins the places of each step to those of the step before. No line leaves a place where the connection
// fails, except to the end, and none touches a place that the connection does not use.
function drawArrows() {
  const origin = $("drawing").getBoundingClientRect(), paths = [];
  let before = [];
  for (const step of $("way").children) {
    const places = [...step.querySelectorAll(".place")].filter(p => p.dataset.outcome !== "left out");
    const passing = before.filter(p => p.dataset.outcome === "passes");
    for (const from of passing.length ? passing : before) for (const to of places) {
      const a = from.getBoundingClientRect(), z = to.getBoundingClientRect();
      const x1 = a.left + a.width / 2 - origin.left, y1 = a.bottom - origin.top;
      const x2 = z.left + z.width / 2 - origin.left, y2 = z.top - origin.top, bend = y2 - 16;
      const kind = to.dataset.outcome === "fails" ? "fails" : "passes";
      paths.push(curve(`M${x1} ${y1} V${Math.max(y1, y2 - 24)} C${x1} ${bend + 6} ${x2} ${bend - 4} ${x2} ${y2 - 4}`,
        "hop" in to.dataset ? kind + " hop" : kind), curve(`M${x2 - 4} ${y2 - 6} l4 5 l4 -5`, kind));
    }
    if (places.length) before = places;
  }
  $("arrows").replaceChildren(...paths);
}

new ResizeObserver(drawArrows).observe($("drawing"));
