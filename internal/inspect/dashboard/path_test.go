package dashboard

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"minato/internal/inspect/explain"
	"minato/internal/model"
)

// sketch prints a line for each Step. A "!" marks a Stop that fails, and a "-" one that is left out.
func sketch(steps []Step) (lines []string) {
	for _, step := range steps {
		line := step.Role + ":"
		for _, p := range step.Places {
			var titles []string
			for _, s := range p.Stops {
				titles = append(titles, map[Outcome]string{Fails: "!", Excluded: "-"}[s.Outcome]+s.Title)
			}
			if p.OmittedStops > 0 {
				titles = append(titles, fmt.Sprint("+", p.OmittedStops))
			}
			line += fmt.Sprintf(" %s[%s]", p.Caption, strings.Join(titles, ", "))
		}
		if step.OmittedPlaces > 0 {
			line += fmt.Sprint(" +", step.OmittedPlaces)
		}
		lines = append(lines, line)
	}
	return lines
}

func TestTheWayOfAConnection(t *testing.T) {
	at := netip.MustParseAddrPort("192.0.2.1:80")
	to := func(pod, node string) explain.Backend {
		return explain.Backend{Addr: at, Pod: pod, Node: node, Verdict: explain.Delivered}
	}
	blocked := to("z", "node9")
	blocked.Verdict = explain.Dropped
	pinned := to("b", "node2")
	pinned.Addr = netip.MustParseAddrPort("192.0.2.2:80")
	pod, lan := explain.Origin{Kind: "pod", Name: "shop/cart", Node: "node1"}, explain.Origin{Kind: "lan", Name: "lan"}
	ingress := model.ObjectName{Namespace: "shop", Name: "store"}
	request := explain.Request{Host: "shop", Path: "/", Route: "prefix /", Ingress: ingress,
		Backends: []explain.Backend{to("a", "node1"), to("c", "node3")}}
	foreign := request
	foreign.Proxies = []string{"edge/traefik-1"}
	snapshot := model.EmptySnapshot().Edit(func(e *model.Editor) {
		e.SetService(&model.Service{Name: model.ServiceName{Namespace: "edge", Name: "traefik"},
			Slices: []*model.BackendSlice{{Backends: []model.Backend{{Pod: "edge/traefik-1", NodeName: "node3"}}}}})
	})
	const delivered = explain.Delivered
	for _, c := range []struct {
		name string
		r    explain.Result
		want []string
	}{
		{"the NodePort of another node, and back",
			explain.Result{From: pod, Node: "node2", Verdict: delivered, Backends: []explain.Backend{to("a", "node1")}},
			[]string{"source: [pod shop/cart]", "entry node: hop to node2[node2]", "backend: hop to node1[a]"}},
		{"a headless Service has no entry node",
			explain.Result{From: pod, Lookup: &explain.Lookup{Name: "db"}, Verdict: delivered,
				Backends: []explain.Backend{to("a", "node1"), to("", "")}},
			[]string{"source: [pod shop/cart]", "name: [db]", "backend: [192.0.2.1:80] stays on node1[a]"}},
		{"without DNS, the way ends at the name",
			explain.Result{From: pod, Lookup: &explain.Lookup{Name: "db"}, Node: "node1", Verdict: explain.NoSuchName,
				Backends: []explain.Backend{to("a", "node1")}},
			[]string{"source: [pod shop/cart]", "name: [db]", "end: [!no such name]"}},
		{"no node has the address", explain.Result{From: lan, Addr: at, Verdict: explain.Dropped},
			[]string{"source: [the LAN]", "address: [192.0.2.1:80]", "end: [!dropped]"}},
		{"the limits do not hide a backend that fails",
			explain.Result{From: lan, Node: "node1", Verdict: delivered, Doubt: "some fail", Backends: []explain.Backend{
				to("a", "node1"), to("b", "node1"), to("c", "node1"), to("d", "node1"), to("e", "node2"), to("f", "node3"), blocked}},
			[]string{"source: [the LAN]", "entry node: [node1]",
				"backend: stays on node1[a, b, c, +1] hop to node2[e] hop to node9[!z] +1", "end: [doubtful]"}},
		{"session affinity",
			explain.Result{From: lan, Node: "node1", Verdict: delivered, AffinityPin: &explain.AffinityPin{Backend: pinned.Addr},
				Backends: []explain.Backend{to("a", "node1"), pinned}},
			[]string{"source: [the LAN]", "entry node: [node1]", "backend: on node1[-a] hop to node2[b]"}},
		{"minato's proxies behind their Service",
			explain.Result{From: lan, Node: "node1", Verdict: delivered, HTTP: &request,
				Backends: []explain.Backend{to("", "node1"), to("", "node2")}},
			[]string{"source: [the LAN]", "entry node: [node1]",
				"Ingress proxy: stays on node1[Ingress proxy of node1] hop to node2[Ingress proxy of node2]", "route: [shop/]",
				"backend: stays on or hops to node1[a] hop to node3[c]"}},
		{"the pods of another controller", explain.Result{From: lan, Verdict: delivered, HTTP: &foreign},
			[]string{"source: [the LAN]", "Ingress proxy: on node3[edge/traefik-1]", "route: [shop/]",
				"backend: hop to node1[a] stays on node3[c]"}},
	} {
		if diff := cmp.Diff(c.want, sketch(buildPath(c.r, snapshot))); diff != "" {
			t.Errorf("%s:\n%s", c.name, diff)
		}
	}
}
