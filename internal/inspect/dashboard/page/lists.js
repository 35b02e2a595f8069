// The lists of Services, Ingresses, clients and nodes. Each has a bound, so a large cluster is as quick as a small one.
import { $, count, el, fill, note, plain, prose } from "./dom.js";

// bounds has the number of items that each list shows. Its button "show more" raises it.
export const bounds = { ingresses: 4, services: 30, nodes: 6 };
const maxEndpointsOfNode = 6, maxCauses = 3;
const alphabet = new Intl.Collator("en", { numeric: true }); // node2 before node10

// thing makes a button for a source (from), for a destination (to), or for both. A destination may have other forms
// for the LAN and for nodes, which cannot resolve the names of Services.
function thing({ key, from, to, lan, node, namespace, label, description }, ...children) {
  return el("button", {
    type: "button", class: "thing", "aria-label": label && plain(label),
    "aria-description": description && plain(description),
    "data-key": key, "data-from": from, "data-to": to, "data-lan": lan, "data-node": node, "data-namespace": namespace,
  }, ...children);
}

function bounded(id, all, item) {
  const rest = all.length - bounds[id];
  const more = el("button", { type: "button", class: "more", "data-key": "more/" + id, "data-more": id }, "show more");
  return [...all.slice(0, bounds[id]).map(item), ...rest > 0 ? [el("li", {}, more)] : []];
}

// drawLists draws the state. The endpoints of the Service named by chosen are shown before all others.
export function drawLists(state, chosen) {
  const { services, ingresses } = state;
  const item = o => o.routes ? ingressItem(o) : el("li", {}, serviceThing(o, state));
  fill($("ingresses"), bounded("ingresses", ingresses, item));
  fill($("services"), bounded("services", services, item));
  $("ingresses-title").textContent = hasGateways(state) ? "Ingresses, Gateways and routes" : "Ingresses";
  $("ingresses-part").hidden = !ingresses.length;
  note("more", unlisted(state));

  const endpoints = endpointsOf(state.services, chosen), byNode = Map.groupBy(endpoints, b => b.node);
  const urgency = n =>
    [byNode.get(n.name)?.some(b => b.chosen), nodeStatus(n).kind === "bad", byNode.has(n.name), true].indexOf(true);
  const nodes = state.nodes.toSorted((a, b) => alphabet.compare(a.name, b.name));
  if (nodes.length > bounds.nodes) nodes.sort((a, b) => urgency(a) - urgency(b));
  const known = new Set(state.nodes.map(n => n.name)), outside = endpoints.filter(b => !known.has(b.node));
  const opened = new Set([...document.querySelectorAll("details[open]")].map(d => d.dataset.name));
  fill($("nodes"), [...bounded("nodes", nodes, n => nodeItem(n, byNode.get(n.name) ?? [], opened.has(n.name))),
    ...outside.length ? [el("li", { class: "node" }, el("strong", {}, "on no node of the cluster"),
      endpointList(outside, "endpoints on no node"))] : []]);

  fill($("cluster").tBodies[0], state.cluster.map(componentRow));
  $("cluster-part").hidden = !state.cluster.length;
}

function unlisted(state) {
  const services = state.matching - state.services.length, ingresses = state.matchingIngresses - state.ingresses.length;
  const parts = [services && count(services, "more Service"),
    ingresses && (hasGateways(state) ? count(ingresses, "more Ingress or route", "more Ingresses and routes")
      : count(ingresses, "more Ingress", "more Ingresses"))];
  if (services || ingresses) return `Use Find to see ${parts.filter(Boolean).join(" and ")}.`;
  return state.matching ? "" : state.total ? "No Service matches." : "There is no Service.";
}

// host is an address as it stands before a port.
const host = address => address.includes(":") ? `[${address}]` : address;

// fromOutside returns the address and port at which the LAN reaches a Service. A NodePort needs the address of a node.
function fromOutside(s, nodes) {
  const of = kind => s.frontends.find(f => f.kind === kind);
  const f = of("LoadBalancer") ?? of("ExternalIP") ?? of("NodePort") ?? s.frontends[0];
  return f?.addr.replace(/^(0\.0\.0\.0|\[::\])(?=:)/, all => {
    const address = nodes.filter(n => n.ready).flatMap(n => n.addrs).find(a => a.includes(":") === all.includes(":"));
    return address ? host(address) : all;
  });
}

// places lists where a Service answers, a line for each kind: its addresses once each, or the ports of a NodePort.
function places(s) {
  const place = f => f.kind === "NodePort" ? f.addr.replace(/.*:/, "") : f.addr.replace(/:\d+$|[[\]]/g, "");
  return [...Map.groupBy(s.frontends, f => f.kind)]
    .map(([kind, all]) => `${kind} ${[...new Set(all.map(place))].join(", ")}`);
}

// owner names the pod of an endpoint, which has an address of each IP family, or the address where there is no pod.
export const owner = b => b.pod || b.addr;

function causes(o) {
  const all = o.findings ?? [], rest = all.length - maxCauses;
  return [...all.slice(0, maxCauses).map(f => el("span", { class: "cause" },
    el("span", { class: f.broken ? "bad" : "warn" }, ...prose(f.reason)), ...prose(f.advice && ": " + f.advice))),
    rest > 0 && el("span", {}, `and ${count(rest, "more finding")}`)];
}

function serviceThing(s, state) {
  const name = `${s.namespace}/${s.name}`, port = s.ports.length ? ":" + s.ports[0].split("/")[0] : "";
  const where = s.externalName ? ["→ " + s.externalName] :
    [s.ports.length && "port " + s.ports.join(", "), ...places(s)];
  const problems = s.problems ?? [];
  const explained = problem => s.findings?.some(f => problem === "no endpoints" || f.reason.includes(problem));
  return thing({
    key: "service/" + name, to: `${s.name}.${s.namespace}${port}`, namespace: s.namespace,
    lan: fromOutside(s, state.nodes), node: s.frontends[0]?.addr,
    label: `Service ${name}, ${s.type}, ${[s.readiness, ...problems].filter(Boolean).join(" ")}`,
    description: s.findings?.map(f => [f.reason, f.advice].filter(Boolean).join(": ")).join(". "),
  }, el("strong", {}, s.name + " ", el("span", {}, `${s.namespace} · ${s.type}`)), ...causes(s),
  el("span", {}, where.filter(Boolean).map(part => part.replace(" ", "\u00a0")).join(" · ")),
  s.readiness && el("span", { class: s.working ? "good" : !s.broken && "warn" }, s.readiness),
  ...problems.filter(p => !explained(p)).map(p => el("span", { class: "warn" }, ...prose(p))));
}

const hasGateways = state => state.ingresses.some(i => i.kind);

function ingressItem(i) {
  const name = `${i.namespace}/${i.name}`, kind = i.kind ?? "Ingress";
  const key = "ingress/" + (i.kind ? `${i.kind}/${name}` : name);
  const part = i.kind === "Gateway" ? "more listener" : i.kind ? "more rule" : "more path";
  const route = (r, n) => thing({
    key: `${key}/${n}`, to: r.url, namespace: i.namespace, label: `${kind} ${name}, ${r.rule} to ${r.backend}`,
  }, el("span", {}, el("b", {}, r.rule), " → " + r.backend));
  return el("li", { class: "ingress" },
    el("strong", {}, i.name + " ", el("span", {}, [i.namespace, kind, i.class].filter(Boolean).join(" · "))),
    ...causes(i), i.addrs.length && el("span", {}, "at " + i.addrs.join(", ")), ...i.routes.map(route),
    i.more && el("span", {}, `and ${count(i.more, part)}; use Find to see them`));
}

// endpointsOf returns every listed pod or address once, with all its addresses and the Services that it belongs to.
function endpointsOf(services, chosen) {
  const all = new Map();
  for (const s of services) for (const b of s.backends) {
    if (!all.has(owner(b))) all.set(owner(b), { ...b, addrs: new Set(), services: new Set() });
    const endpoint = all.get(owner(b)), service = `${s.namespace}/${s.name}`;
    endpoint.addrs.add(b.addr);
    endpoint.services.add(service);
    endpoint.chosen ||= service === chosen;
    endpoint.proxy ||= b.proxy;
  }
  return [...all.values()];
}

function endpointList(all, label) {
  const rest = all.length - maxEndpointsOfNode;
  const shown = rest > 0 ? all.toSorted((a, b) => b.chosen - a.chosen).slice(0, maxEndpointsOfNode) : all;
  return el("ul", { class: "tiles", "aria-label": label }, ...shown.map(endpointItem),
    rest > 0 && el("li", { class: "quiet" }, `and ${rest} more`));
}

function endpointItem(b) {
  const name = b.pod ? b.pod.split("/")[1] : b.proxy ? "Ingress proxy" : b.addr;
  const kind = b.proxy ? "Ingress proxy" : b.pod ? "pod" : "endpoint";
  const button = thing({
    key: "backend/" + owner(b), from: b.pod && "pod/" + b.pod,
    to: host(b.addr) + (b.ports.length ? ":" + b.ports[0] : ""),
    label: `${kind} ${owner(b)}, ${b.state}, of ${[...b.services].join(", ")}`,
  }, el("strong", {}, name), b.proxy && b.pod && el("span", {}, "Ingress proxy"),
  name !== b.addr && el("span", {}, [...b.addrs].join(", ")),
  el("span", {}, el("span", { class: b.state === "ready" ? "good" : "warn" }, b.state),
    b.ports.length && " · port " + b.ports.join(", ")));
  button.dataset.addrs = [...b.addrs].join(" ");
  return el("li", {}, button);
}

function nodeStatus(n) {
  const failing = n.components.find(c => c.error), behind = n.components.filter(c => c.behind);
  if (!n.ready) return { text: "not ready", kind: "bad" };
  if (n.silent) return { text: "no heartbeats", kind: "bad" };
  if (failing) return { text: `${failing.name}: ${failing.error}`, kind: "bad" };
  if (behind.length) return { text: behind.map(c => c.name).join(", ") + " behind", kind: "warn" };
  return { text: n.components.length ? "all applied" : "", kind: "good" };
}

function nodeItem(n, endpoints, open) {
  const status = nodeStatus(n), label = ["node " + n.name, status.text].filter(Boolean).join(", ");
  return el("li", { class: n.ready ? "node" : "node away" },
    thing({ key: "node/" + n.name, from: "node/" + n.name, label },
      el("strong", {}, n.name + " ", el("span", {}, n.addrs.join(", "))),
      status.text && el("span", { class: status.kind }, ...prose(status.text))),
    endpointList(endpoints, "endpoints on " + n.name),
    n.components.length && el("details", { "data-name": n.name, open }, el("summary", {}, "components"),
      el("table", {}, el("tbody", {}, ...n.components.map(componentRow)))));
}

function componentRow(c) {
  return el("tr", {}, el("th", { scope: "row" }, c.name), el("td", {}, c.applied && `revision ${c.applied}`),
    el("td", { class: c.error ? "bad" : c.behind || c.note ? "warn" : "good" },
      ...prose(c.error || (c.behind ? "behind" : c.note || "ok"))));
}

// drawClients draws the sources: the outside, and the pods that were found.
export function drawClients({ pods, matching, error = "" }, remote) {
  const outside = thing({ key: "lan", from: "lan" }, el("strong", {}, remote ? "outside" : "the LAN"),
    el("span", {}, remote ? "not in the cluster" : "the network around the nodes"));
  const pod = p => thing({ key: `pod/${p.namespace}/${p.name}`, from: `pod/${p.namespace}/${p.name}`,
    label: `client pod ${p.namespace}/${p.name}` },
    el("strong", {}, p.name), el("span", {}, `${p.namespace} · ${p.node}`));
  fill($("clients"), [outside, ...pods.map(pod)].map(button => el("li", {}, button)));
  const rest = matching - pods.length;
  const none = !matching && $("pod").value ? "No pod matches." : "";
  note("more-clients", error || (rest ? `Search to see ${count(rest, "more pod")}.` : none));
}
