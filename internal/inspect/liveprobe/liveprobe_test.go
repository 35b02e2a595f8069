package liveprobe

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"testing"

	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/printer"
	"minato/internal/model"
	"minato/internal/text/layout"
)

// Lines of /proc/net/tcp and tcp6, cut after the state.
const (
	atAll8080      = "0: 00000000:1F90 00000000:0000 0A\n"
	atAll80        = "0: 00000000000000000000000000000000:0050 00000000000000000000000000000000:0000 0A\n"
	atLoopback8080 = "0: 0100007F:1F90 00000000:0000 0A\n1: 0201F40A:1F90 0301F40A:D431 01\n"
)

// Connections to otherNode always work.
var clusterIP, otherNode = netip.MustParseAddr("10.96.0.7"), netip.MustParseAddr("10.0.0.2")

// network is a Prober whose outcomes are given.
type network struct {
	name     Outcome    // default: resolved
	resolves netip.Addr // default: clusterIP
	address  []Outcome
	backends []Outcome
	http     string // the status line
	sidecar  string
	server   string // that has not answered for the name
	sockets  string // empty: they cannot be read

	steps     Steps
	inspected []string
}

func (n *network) Run(_ context.Context, s Steps) (Observations, error) {
	n.steps = s
	seen := Observations{From: "here", Sidecar: n.sidecar, Lookup: Observation{Outcome: n.name}}
	if n.server != "" {
		seen.Lookup = DNSTimeoutObservation([]string{n.server})
	}
	if n.name == "" && s.Name != "" {
		seen.Lookup.Outcome, seen.ResolvedAddrs = Resolved, []netip.Addr{clusterIP}
		if n.resolves.IsValid() {
			seen.ResolvedAddrs[0] = n.resolves
		}
	}
	if seen.Addr = s.ChooseAddr(seen.ResolvedAddrs); seen.Addr == otherNode {
		seen.Tries = []Observation{{Outcome: Connected}}
	} else if seen.Addr.IsValid() && s.Port != 0 {
		for i := range s.Tries {
			seen.Tries = append(seen.Tries, Observation{Outcome: n.address[i%len(n.address)]})
		}
	}
	for i := range s.Backends {
		seen.Backends = append(seen.Backends, Observation{Outcome: n.backends[i%len(n.backends)]})
	}
	if s.URL != nil {
		seen.HTTPStatus, seen.HTTP = ParseStatus(n.http)
	}
	// A probe in minato's image returns its observations as JSON.
	var decoded Observations
	text, _ := json.Marshal(seen)
	err := json.Unmarshal(text, &decoded)
	return decoded, err
}

func (n *network) Sockets(_ context.Context, pod, _ string) (string, error) {
	if n.inspected = append(n.inspected, pod); n.sockets == "" {
		return "", errors.New("forbidden")
	}
	return n.sockets, nil
}

// delivered returns the calculation for a client on node1 and a Service with one backend on each of the given nodes.
func delivered(nodes ...string) explain.Result {
	r := explain.Result{Target: explain.ClientTarget{Name: "web", Port: "80"},
		Protocol: "tcp", Verdict: explain.Delivered, Service: "shop/web", FrontendKind: "ClusterIP",
		Node: "node1", Addr: netip.AddrPortFrom(clusterIP, 80),
		NotChecked: model.Unchecked.Findings("whether the pods listen"),
		From:       explain.Origin{Kind: "pod", Name: "shop/cart", Node: "node1", Addr: netip.MustParseAddr("10.244.9.9")}}
	for i, node := range nodes {
		r.Backends = append(r.Backends, explain.Backend{Pod: fmt.Sprint("shop/web-", i), Node: node,
			Addr: netip.MustParseAddrPort(fmt.Sprintf("10.244.1.%d:8080", i+2)), Verdict: explain.Delivered})
	}
	return r
}

func noService(string) (explain.Result, error) { return explain.Result{}, nil }

func outcomes(o ...Outcome) []Outcome { return o }

func TestTheVerdictFollowsWhatHappened(t *testing.T) {
	ok, refused, timeout, silent := outcomes(Connected), outcomes(Refused), outcomes(TimedOut), outcomes(NoAnswer)
	page := &url.URL{Scheme: "http", Host: "web", Path: "/"}
	blocked := func(r *explain.Result) {
		r.Verdict, r.Reason, r.Advice = explain.Dropped, "a policy blocks it", []string{"allow it"}
		r.Backends[0].Verdict, r.Backends[1].Verdict = explain.Dropped, explain.Dropped
	}
	ingress := func(r *explain.Result) {
		r.Target.URL, r.HTTP, r.Backends = page, &explain.Request{Backends: r.Backends}, nil
	}
	selected := func(r *explain.Result) {
		r.NetworkPolicies = &explain.PolicyReport{Enforced: true,
			Decisions: []explain.PolicyDecision{{To: []string{"web"}, Verdict: explain.PolicyAllowed}}}
	}
	udp := func(r *explain.Result) { r.Protocol = "udp" }
	byURL := func(r *explain.Result) { r.Target.URL = page }
	doubted := func(r *explain.Result) { r.Doubt, r.Advice = "kube-proxy crashes", []string{"read its log"} }
	lan := func(r *explain.Result) {
		r.Target.Name, r.FrontendKind, r.From = "", "NodePort", explain.Origin{Kind: "lan", Name: "lan"}
	}
	for _, c := range []struct {
		name    string
		change  func(*explain.Result)
		network network
		first   string // the beginning of the verdict
		others  []string
	}{
		{"all is well", nil, network{address: ok, backends: ok},
			"delivered: the probe reached 10.96.0.7:80; 2 of 2 backends also answered directly",
			[]string{"!not checked", "!differs"}},
		{"wrong targetPort", nil, network{address: refused, backends: refused, sockets: atAll80},
			"refused: 2 of 2 backends refuse: nothing listens at port 8080 in pod shop/web-0, only at 80",
			[]string{"set the Service's targetPort to port 80", "calculated delivered", "(differs", "!not checked"}},
		{"a program at 127.0.0.1", nil, network{address: refused, backends: refused, sockets: atLoopback8080},
			"refused: 2 of 2 backends refuse: the program in pod shop/web-0 listens only at 127.0.0.1:8080",
			[]string{"listen at 0.0.0.0:8080"}},
		{"one backend is broken, and the Service never chose it", nil,
			network{address: ok, backends: outcomes(Connected, Refused), sockets: atAll80},
			"refused: 1 of 2 backends refuses: nothing listens at port 8080 in pod shop/web-1", []string{"selector"}},
		{"the sockets cannot be read", nil, network{address: refused, backends: refused},
			"refused: 2 of 2 backends refuse: probably nothing listens at port 8080 in pod shop/web-0, or only at 127.0.0.1",
			[]string{"not checked where pod shop/web-0 listens: forbidden"}},
		{"a filter rejects", nil, network{address: refused, backends: refused, sockets: atAll8080},
			"refused: 2 of 2 backends refuse: a program listens at port 8080 in pod shop/web-0, so a filter", nil},
		{"the proxy of the node", nil, network{address: timeout, backends: ok},
			"dropped: 10.96.0.7:80 times out, but its backends answer: the Service proxy of node1", []string{"kube-proxy"}},
		{"the pod network", nil, network{address: outcomes(Connected, TimedOut), backends: outcomes(Connected, TimedOut)},
			"dropped: 1 of 2 backends times out: only the backends on the client's node node1 answer, so the pod network",
			[]string{"timed out, 2 of 4 times"}},
		{"all backends time out, and a policy selects them", selected, network{address: timeout, backends: timeout},
			"dropped: 2 of 2 backends time out: a NetworkPolicy or a firewall", []string{"check the NetworkPolicies"}},
		{"all backends time out without a policy", nil, network{address: timeout, backends: timeout},
			"dropped: 2 of 2 backends time out: no NetworkPolicy blocks it, so a firewall", []string{"!NetworkPolicies"}},
		{"minato knows that its policies allow it", func(r *explain.Result) { selected(r); r.Target.IsInstance = true },
			network{address: timeout, backends: timeout}, "dropped: ", []string{"!NetworkPolicies"}},
		{"a proxy fails without a policy", ingress, network{address: ok, backends: ok, http: "HTTP/1.1 502 Bad Gateway"},
			"refused: the proxy answers with HTTP status 502", []string{"!NetworkPolic"}},
		{"DNS is silent without a policy", nil, network{name: NoAnswer, address: ok, backends: ok}, "no such name: ",
			[]string{"!NetworkPolic"}},
		{"minato up has no kube-proxy and no bridge", func(r *explain.Result) { r.Target.IsInstance = true },
			network{address: outcomes(Connected, TimedOut), backends: ok}, "dropped: ",
			[]string{"minato diff", "!kube-proxy", "!br_netfilter"}},
		{"minato up has no cloud", func(r *explain.Result) { lan(r); r.Target.IsInstance, r.TrafficPolicy = true, "Local" },
			network{address: timeout}, "dropped: ", []string{"minato status", "!cloud", "!hostname-override"}},
		{"minato's proxy has the rule, so a 404 is the program's", func(r *explain.Result) {
			ingress(r)
			r.Target.IsInstance = true
		},
			network{address: ok, backends: ok, http: "HTTP/1.1 404 Not Found"}, "delivered: ", []string{"!; but"}},
		{"only the Service's way is open", nil, network{address: ok, backends: timeout},
			"delivered: the probe reached 10.96.0.7:80", []string{"(differs"}},
		{"hairpin", func(r *explain.Result) { r.From.Addr = r.Backends[0].Addr.Addr() },
			network{address: outcomes(Connected, TimedOut), backends: ok}, "dropped: ", []string{"hairpin"}},
		{"DNS is down", nil, network{name: NoAnswer, address: ok, backends: ok},
			"no such name: the client's DNS server does not answer; the address 10.96.0.7:80 works", []string{"kube-dns"}},
		{"DNS lacks the name", nil, network{name: NotFound, address: ok, backends: ok},
			"no such name: the client's DNS does not know web", []string{"Corefile"}},
		{"the name leads elsewhere", nil, network{resolves: netip.MustParseAddr("192.0.2.1"), address: refused, backends: ok},
			"refused: web resolves to 192.0.2.1, not to the calculated address; 192.0.2.1:80 refuses", nil},
		{"a name that the calculation does not know", func(r *explain.Result) {
			*r = explain.Result{Target: r.Target, From: r.From, Protocol: "tcp", Verdict: explain.NoSuchName,
				Advice: []string{"spell"}}
		}, network{address: ok}, "delivered: the probe reached 10.96.0.7:80, although", []string{"!spell"}},
		{"a calculated failure keeps its cause", blocked, network{address: timeout, backends: timeout},
			"dropped: a policy blocks it", []string{"allow it", "!calculated", "!not checked"}},
		{"a policy blocks one backend", func(r *explain.Result) {
			r.Backends[1].Verdict, r.Backends[1].OnwardPath = explain.Dropped, "blocked by db"
			r.Doubt, r.Advice = "db blocks some", []string{"apply", "this"}
		}, network{address: ok, backends: outcomes(Connected, TimedOut)},
			"dropped: 1 of 2 backends times out: blocked by db\n", []string{"fix apply from", "try this", "!this apply"}},
		{"a policy that rejects", blocked, network{address: refused, backends: refused, sockets: atAll80},
			"refused: a policy blocks it", []string{"allow it", "calculated dropped", "!listens"}},
		{"a policy that is not enforced", blocked, network{address: ok, backends: ok},
			"delivered: ", []string{"calculated dropped: a policy blocks it", "!allow it"}},
		{"a doubt is refuted", doubted, network{address: ok, backends: ok}, "delivered: ", []string{"!crashes", "!its log"}},
		{"a doubt may be the cause", doubted, network{address: timeout, backends: ok}, "dropped: ",
			[]string{"does not forward it; kube-proxy crashes", "try read its log"}},
		{"an outside name has another address", func(r *explain.Result) { blocked(r); r.FrontendKind, r.Backends = "", nil },
			network{resolves: netip.MustParseAddr("192.0.2.1"), address: timeout}, "dropped: a policy blocks it", nil},
		{"DNS is not down", func(r *explain.Result) {
			r.Verdict, r.Reason = explain.NoSuchName, "the cluster's DNS does not answer"
			r.Lookup = &explain.Lookup{DNSDown: true}
		}, network{name: NotFound, address: ok, backends: ok}, "no such name: the client's DNS does not know web", nil},
		{"a sidecar accepts everything", blocked, network{address: ok, backends: ok, sidecar: "istio-proxy"},
			"dropped: a policy blocks it", []string{"whether the pods listen", "sidecar istio-proxy"}},
		{"UDP without an answer", udp, network{address: silent, backends: silent},
			"probably delivered: to one of 2 backends; but the probe got no answer",
			[]string{"proves nothing", "whether the pods listen", "!differs"}},
		{"UDP is refused", udp, network{address: silent, backends: refused, sockets: "0: 00000000:0035 00000000:0000 07"},
			"refused: 2 of 2 backends refuse: nothing listens at port 8080 in pod shop/web-0, only at 53", nil},
		{"an error of the program", byURL, network{address: ok, backends: ok, http: "HTTP/1.1 503 Busy"},
			"delivered: the probe got HTTP status 503", nil},
		{"an error of the program behind a proxy", ingress, network{address: ok, backends: ok, http: "HTTP/1.1 503 Busy"},
			"refused: the request gets HTTP status 503", []string{"the backend probably sends", "log of pod shop/web-0"}},
		{"the calculation knows the other workload", func(r *explain.Result) {
			r.AdviceFromOtherPods = []string{"add a label"}
		},
			network{address: refused, backends: refused, sockets: atAll80}, "refused: ", []string{"fix add a label"}},
		{"an error of an unknown proxy", byURL, network{address: ok, backends: ok, http: "HTTP/1.1 504 Timeout"},
			"refused: the proxy answers with HTTP status 504", nil},
		{"another protocol", byURL, network{address: ok, backends: ok, http: "SSH-2.0"}, "refused: ", []string{"not HTTP/1"}},
		{"no HTTP", byURL, network{address: ok, backends: ok},
			"dropped: 10.96.0.7:80 accepts the connection, but gives no HTTP answer", nil},
		{"an error of the Ingress proxy", ingress,
			network{address: ok, backends: refused, sockets: atAll80, http: "HTTP/1.1 502 Bad Gateway"},
			"refused: the proxy answers with HTTP status 502: 2 of 2 backends refuse: nothing listens", []string{"targetPort"}},
		{"only the Ingress proxy may reach the backends", ingress,
			network{address: ok, backends: timeout, http: "HTTP/1.1 200 OK"}, "delivered: the probe got HTTP status 200", nil},
		{"from outside, the sockets show the cause", lan, network{address: refused, sockets: atLoopback8080},
			"refused: ", []string{"listens only at 127.0.0.1:8080", "not tried"}},
		{"from outside, a timeout", lan, network{address: timeout}, "dropped: 10.96.0.7:80 times out",
			[]string{"a firewall probably blocks port 80", "2 backends to which the probe has not connected"}},
		{"from outside, only the node with the backend answers", func(r *explain.Result) {
			lan(r)
			r.Target.AlternateNodePort = netip.AddrPortFrom(otherNode, 80)
		}, network{address: timeout}, "dropped: ", []string{"node1 does not forward packets to other nodes", "FORWARD"}},
		{"a node of minato up does not forward", func(r *explain.Result) {
			lan(r)
			r.Target.AlternateNodePort, r.Target.IsInstance = netip.AddrPortFrom(otherNode, 80), true
		}, network{address: timeout}, "dropped: ", []string{"node1 does not forward", "FORWARD", "!plugin"}},
		{"a load balancer without an address", func(r *explain.Result) {
			*r = explain.Result{From: r.From, Protocol: "tcp", Verdict: explain.Dropped, Reason: "it is pending"}
		}, network{}, "dropped: it is pending", []string{"no address to try"}},
		{"an allowlist that may apply", func(r *explain.Result) {
			r.Target.URL, r.HTTP = &url.URL{Scheme: "http", Host: "web"}, &explain.Request{}
			r.Target.SourceRangeDenial = model.Finding{Text: "the allowlist", Fix: "allow it"}
		}, network{address: ok, backends: ok, http: "HTTP/1.1 403 Forbidden"}, "refused: ",
			[]string{"403 cause the allowlist"}},
		{"another DNS server", func(r *explain.Result) { r.Target.DNSServers = []netip.Addr{clusterIP} },
			network{name: NoAnswer, server: "192.0.2.53", address: ok, backends: ok}, "no such name: ",
			[]string{"not the cluster's DNS at 10.96.0.7", "clusterDNS"}},
		{"the policy Local", func(r *explain.Result) {
			lan(r)
			r.TrafficPolicy = "Local"
		}, network{address: timeout}, "dropped: ",
			[]string{"--hostname-override"}},
		{"other pods were meant", func(r *explain.Result) {
			r.Advice, r.AdviceFromOtherPods = []string{"no Service selects x", "a guess"}, []string{"no Service selects x"}
		},
			network{address: refused, backends: refused, sockets: atAll80}, "refused: ", []string{"selects x", "!a guess"}},
		{"a bridge without netfilter", nil, network{address: outcomes(Connected, TimedOut), backends: ok},
			"dropped: 10.96.0.7:80 times out 2 of 4 times, but its backends answer", []string{"br_netfilter"}},
		{"a broken pod network takes DNS with it", func(r *explain.Result) { r.Backends = r.Backends[1:] },
			network{name: NoAnswer, address: timeout, backends: timeout}, "no such name: ",
			[]string{"no NetworkPolicy applies, so the pod network from node1", "8472"}},
		{"one backend listens nowhere", nil,
			network{address: ok, backends: outcomes(Connected, Refused), sockets: "header"}, "refused: ", []string{"selector"}},
		{"the listener demands a client certificate", func(r *explain.Result) {
			ingress(r)
			r.Gateway = &explain.GatewayPath{RequiresClientCertificate: true}
		}, network{address: ok, backends: ok}, "delivered",
			[]string{"the listener demands a client certificate, and the probe has none", "!port speaks"}},
		{"a Gateway with a fault has no name either", func(r *explain.Result) {
			r.Verdict, r.Reason, r.Gateway = explain.Refused, "the listener is invalid", &explain.GatewayPath{}
			r.Cause, r.Fix = "its Secret is missing", "create it"
		}, network{name: NotFound, address: refused, backends: ok}, "no such name: ",
			[]string{"cause its Secret is missing; also, the client's DNS does not know web", "fix create it"}},
		{"the backend does not know the prefix", func(r *explain.Result) {
			ingress(r)
			r.NotChecked = model.UncheckedPath.Findings("whether the backend knows the path /")
		}, network{address: ok, backends: ok, http: "HTTP/1.1 404 Not Found"},
			"probably delivered: the probe got HTTP status 404", []string{
				"; but something seems wrong cause the backend gets the whole path", "rewrite-target"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			r := delivered("node1", "node2")
			if c.change != nil {
				c.change(&r)
			}
			var out strings.Builder
			err := Probe(t.Context(), &r, &c.network, noService)
			if err := errors.Join(err, printer.WriteResult(&out, r, layout.Layout{Verbose: true})); err != nil {
				t.Fatal(err)
			}
			if (r.Fails() || r.Doubt != "") == (r.Cause == "") || r.Fix == "" && len(r.Advice) > 0 && r.Cause != "" {
				t.Errorf("the cause is %q, and the cure %q:\n%s", r.Cause, r.Fix, &out)
			}
			text := strings.Join(strings.Fields(out.String()), " ")
			if !strings.HasPrefix(r.Headline()+"\n", c.first) {
				t.Errorf("want the verdict %q:\n%s", c.first, &out)
			}
			for _, want := range c.others {
				if part, absent := strings.CutPrefix(want, "!"); strings.Contains(text, part) == absent {
					t.Errorf("want %q:\n%s", want, &out)
				}
			}
		})
	}
}

func TestALargeServiceGetsFewConnectionsOnManyNodes(t *testing.T) {
	nodes := slices.Repeat([]string{"big"}, 100)
	for i := range 40 {
		nodes = append(nodes, fmt.Sprint("n", i))
	}
	r, n := delivered(append(nodes, "node1")...), network{address: outcomes(Refused), backends: outcomes(Refused),
		sockets: atAll80}
	if err := Probe(t.Context(), &r, &n, noService); err != nil {
		t.Fatal(err)
	}
	tried := map[string]bool{}
	for _, s := range r.Probe.Steps {
		if s.Step == "backend" {
			tried[s.Node] = true
		}
	}
	if len(n.steps.Backends) != 16 || len(tried) != 16 || !tried["node1"] || r.Probe.UntriedBackends != 125 ||
		len(n.inspected) != 2 {
		t.Errorf("tried %v on %v, left %d, inspected %v", n.steps.Backends, tried, r.Probe.UntriedBackends, n.inspected)
	}
}

func TestNoPodIsInspectedWithoutARefusalAndNoneIsDialedFromOutside(t *testing.T) {
	r, n := delivered("node1"), network{address: outcomes(TimedOut)}
	r.From = explain.Origin{Kind: "lan", Name: "lan"}
	if err := Probe(t.Context(), &r, &n, noService); err != nil || len(n.inspected)+len(n.steps.Backends) > 0 {
		t.Errorf("inspected %v, dialed %v: %v", n.inspected, n.steps.Backends, err)
	}
}

func TestAProbeThatCannotRunKeepsTheCalculation(t *testing.T) {
	for want, change := range map[string]func(*explain.Result, context.CancelFunc){
		"not sctp":              func(r *explain.Result, _ context.CancelFunc) { r.Protocol = "sctp" },
		"not a valid host name": func(r *explain.Result, _ context.CancelFunc) { r.Target.Name = "-debug" },
		"no pod or node has":    func(r *explain.Result, _ context.CancelFunc) { r.From.Kind, r.From.Name = "lan", "" },
		"canceled":              func(_ *explain.Result, cancel context.CancelFunc) { cancel() },
	} {
		ctx, cancel := context.WithCancel(t.Context())
		r := delivered("node1")
		change(&r, cancel)
		err := Probe(ctx, &r, &network{address: outcomes(Refused), backends: outcomes(Refused)}, noService)
		if cancel(); err == nil || !strings.Contains(r.Probe.Error, want) || r.Verdict != explain.Delivered {
			t.Errorf("got %v and the verdict %s, want %q", err, r.Verdict, want)
		}
	}
}

func TestANameThatSurprisesIsFollowedToTheBackendsOfItsService(t *testing.T) {
	real := delivered("node1", "node2")
	r := explain.Result{To: "old:80", Target: explain.ClientTarget{Name: "old", Port: "80"},
		From: real.From, Protocol: "tcp",
		Verdict: explain.NoSuchName}
	n := network{address: outcomes(Connected), backends: outcomes(Connected, Refused), sockets: atAll80}
	err := Probe(t.Context(), &r, &n, func(to string) (explain.Result, error) {
		if real.Target.Name = ""; to != "10.96.0.7:80" {
			t.Errorf("explained %s", to)
		}
		return real, nil
	})
	if err != nil || r.To != "old:80" || r.Verdict != explain.Refused || r.Probe.CalculatedVerdict != explain.NoSuchName ||
		!strings.HasPrefix(r.Reason, "old really leads to Service shop/web; 1 of 2 backends refuses") ||
		len(r.Probe.Steps) != 4 || !r.Probe.Steps[0].ContradictsPrediction {
		t.Errorf("got %+v with %+v: %v", r, r.Probe, err)
	}
}

func TestThePortIsClosedOnlyIfTheSocketsShowIt(t *testing.T) {
	for sockets, want := range map[string]model.Code{
		"header":       model.PortClosed,
		atAll80:        model.PortClosed,
		atLoopback8080: model.PortClosed,
		atAll8080:      model.ProbeFailed,
		"":             model.ProbeFailed,
	} {
		r := delivered("node1")
		n := network{address: outcomes(Refused), backends: outcomes(Refused), sockets: sockets}
		if err := Probe(t.Context(), &r, &n, noService); err != nil || r.Code != want {
			t.Errorf("%q: got %s and %v, want %s", sockets, r.Code, err, want)
		}
	}
}

// noTryAtOtherNode is a Prober whose output for otherNode has no try.
type noTryAtOtherNode struct{ network }

func (n *noTryAtOtherNode) Run(ctx context.Context, s Steps) (Observations, error) {
	if s.Addr == otherNode {
		return Observations{}, nil
	}
	return n.network.Run(ctx, s)
}

func TestTheAlternateNodePortIsIgnoredIfTheProbeReportsNoTry(t *testing.T) {
	r := delivered("node2")
	r.Target.AlternateNodePort = netip.AddrPortFrom(otherNode, 80)
	n := noTryAtOtherNode{network{address: outcomes(TimedOut), backends: outcomes(Connected)}}
	if err := Probe(t.Context(), &r, &n, noService); err != nil || r.Verdict != explain.Dropped {
		t.Errorf("got the verdict %s and %v, want dropped", r.Verdict, err)
	}
}
