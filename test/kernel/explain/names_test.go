//go:build linux

package explain_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	mdns "github.com/miekg/dns"

	"minato/internal/dns"
	"minato/internal/dns/directive"
	"minato/internal/dns/forward"
	dnsserver "minato/internal/dns/server"
	"minato/internal/gather/facts"
	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/printer"
	"minato/internal/inspect/explain/trace"
	"minato/internal/model"
	"minato/internal/sys/netns"
	"minato/internal/text/layout"
	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
)

var (
	dnsService = model.ServiceName{Namespace: "kube-system", Name: "kube-dns"}
	dnsAddr    = netip.MustParseAddr("10.96.0.10")
	zone       = dns.Zone{Domain: "cluster.local", DNSService: dnsService, NameserverAddrs: []netip.Addr{dnsAddr}}
	// known are the names that the servers outside the cluster know.
	known = map[string]string{"www.example.com.": netnstest.RemoteAddr, "db.example.com.": netnstest.InternetAddr,
		"s0.corp.example.": netnstest.RemoteAddr}
)

// startNames makes the cluster's names, and the DNS server of the internet.
func (w *world) startNames(internet netns.NS) {
	w.t.Helper()
	var err error
	if w.names, err = dns.NewTable(zone); err != nil {
		w.t.Fatal(err)
	}
	answer := func(rw mdns.ResponseWriter, q *mdns.Msg) {
		m := new(mdns.Msg).SetReply(q)
		a, exists := known[strings.ToLower(q.Question[0].Name)]
		if !exists {
			m.Rcode = mdns.RcodeNameError
		} else if q.Question[0].Qtype == mdns.TypeA {
			m.Answer = []mdns.RR{&mdns.A{Hdr: mdns.RR_Header{Name: q.Question[0].Name, Rrtype: mdns.TypeA, Class: mdns.ClassINET,
				Ttl: 60}, A: netip.MustParseAddr(a).AsSlice()}}
		}
		_ = rw.WriteMsg(m) // the client asks again
	}
	packets, err := internet.ListenPacket(w.t.Context(), "udp", netnstest.InternetAddr+":53")
	if err != nil {
		w.t.Fatal(err)
	}
	server := &mdns.Server{PacketConn: packets, Handler: mdns.HandlerFunc(answer)}
	var serving sync.WaitGroup
	serving.Go(func() { _ = server.ActivateAndServe() })
	w.t.Cleanup(func() { packets.Close(); serving.Wait() })
}

// serveNames runs the DNS server of a node.
func (w *world) serveNames(ns netns.NS) {
	w.t.Helper()
	s, err := dnsserver.New(dnsserver.Config{
		Netns: ns, Addrs: []netip.Addr{dnsAddr}, Table: w.names, Log: slog.New(slog.DiscardHandler),
		Settings: directive.Settings{Forward: []forward.Rule{{Zone: ".",
			Upstreams: []netip.AddrPort{netip.AddrPortFrom(netip.MustParseAddr(netnstest.InternetAddr), 53)}}}},
		UpstreamNetns: w.lan[0].ns,
	})
	if err != nil {
		w.t.Fatal(err)
	}
	ctx, stop := context.WithCancel(context.Background())
	var serving sync.WaitGroup
	serving.Go(func() { _ = s.Run(ctx) })
	w.t.Cleanup(func() { stop(); serving.Wait() })
}

func (w *world) resolve(name string) ([]netip.Addr, error) {
	ctx, cancel := context.WithTimeout(w.t.Context(), poll.Timeout)
	defer cancel()
	return dnsserver.LookupAddrs(ctx, w.nodes[0].ns, netip.AddrPortFrom(dnsAddr, 53), name)
}

// client is a pod with resolver settings of its own. It is the explain.PodSource of its questions.
type client struct {
	place
	pod model.Pod
}

func (c client) Pod(string, string) (model.Pod, bool)       { return c.pod, true }
func (c client) PodByIP(a netip.Addr) (model.Pod, bool)     { return c.pod, a == c.addr }
func (client) PodsInNamespace(string) []model.Pod           { return nil }
func (client) PodsMatching(string) []model.Pod              { return nil }
func (client) PodsOnNode(string) []model.Pod                { return nil }
func (client) ServicesBySliceName(string) map[string]string { return nil }
func (client) NetworkPolicies(string) []model.NetworkPolicy { return nil }

func (d draw) client(w *world) client {
	p := w.pods[d.IntN(len(w.pods))]
	c := client{place: p, pod: model.Pod{Namespace: d.one("default", "default", "shop"), Name: "client", Addr: p.addr,
		Node: nodeOf(p.addr)}}
	switch c.pod.DNSPolicy = d.one("ClusterFirst", "ClusterFirst", "ClusterFirst", "Default", "None"); c.pod.DNSPolicy {
	case "None":
		c.pod.Nameservers, c.pod.Searches = []string{dnsAddr.String()}, []string{"default.svc.cluster.local"}
	default:
		if d.chance(30) {
			c.pod.Searches = d.some("shop.svc.cluster.local", "corp.example")
		}
	}
	if d.chance(30) {
		c.pod.Ndots = new(1 + d.IntN(6))
	}
	return c
}

// resolvConf is what the kubelet writes for the pod (k8s.io/kubernetes/pkg/kubelet/network/dns).
func (c client) resolvConf() string {
	nameserver, search, ndots := dnsAddr.String(), c.pod.Searches, 0
	if c.pod.Ndots != nil {
		ndots = *c.pod.Ndots
	}
	switch c.pod.DNSPolicy {
	case "Default":
		nameserver = netnstest.InternetAddr
	case "ClusterFirst":
		own := []string{c.pod.Namespace + ".svc.cluster.local", "svc.cluster.local", "cluster.local"}
		for _, s := range search {
			if !slices.Contains(own, s) {
				own = append(own, s)
			}
		}
		search = own
		if ndots == 0 {
			ndots = 5
		}
	}
	text := "nameserver " + nameserver + "\n"
	if len(search) > 0 {
		text += "search " + strings.Join(search, " ") + "\n"
	}
	if ndots > 0 {
		text += fmt.Sprintf("options ndots:%d\n", ndots)
	}
	return text
}

// lookup asks the C library, as programs in the pod do.
func (c client) lookup(dir, name string) (addrs []string, err error) {
	file, err := os.CreateTemp(dir, "resolv.conf")
	if err != nil {
		return nil, err
	}
	defer file.Close()
	if _, err := file.WriteString(c.resolvConf()); err != nil {
		return nil, err
	}
	const script = `mount --bind "$0" /etc/resolv.conf && mount --bind /dev/null /etc/hosts && exec getent ahosts "$1"`
	out, err := netnstest.TryRun(c.ns, "unshare", "--mount", "sh", "-c", script, filepath.Clean(file.Name()), name)
	if exit := (*exec.ExitError)(nil); errors.As(err, &exit) && exit.ExitCode() == 2 {
		return nil, nil // no such name
	}
	for line := range strings.Lines(out) {
		if a, _, _ := strings.Cut(line, " "); !slices.Contains(addrs, a) {
			addrs = append(addrs, a)
		}
	}
	slices.Sort(addrs)
	return addrs, err
}

// names are questions about Services by all the names that people give them, right and wrong.
func (d draw) name(s *model.Snapshot) string {
	var all []*model.Service
	for svc := range s.Services() {
		all = append(all, svc)
	}
	svc := all[d.IntN(len(all))]
	name := svc.Name.Name
	switch d.IntN(12) {
	case 0:
		name += "x" // a typing error
	case 1:
		name = d.one("www.example.com", "db.example.com", "nosuch.example.com", "default", "svc", "cluster.local")
	case 2:
		name = "10-244-1-2." + name
	case 3:
		if len(svc.Ports) > 0 && svc.Ports[0].Name != "" {
			name = fmt.Sprintf("_%s._%s.%s", svc.Ports[0].Name, svc.Ports[0].Protocol, name)
		}
	}
	return name + d.one("", "", "."+svc.Name.Namespace, ".default", ".defalt", "."+svc.Name.Namespace+".svc",
		"."+svc.Name.Namespace+".svc.cluster.local", "."+svc.Name.Namespace+".svc.cluster.local.", ".corp.example")
}

// compareName returns an error where explain finds other addresses than the pod does, or where connections to them end
// otherwise than it says.
func (w *world) compareName(s *model.Snapshot, c client, name, dir string, seen *counts) error {
	world := w.explained(s)
	world.Pods = c
	r, err := trace.Explain(world, explain.Query{To: name + ":8080", From: c.addr.String()})
	if err != nil {
		return err
	}
	var text strings.Builder
	_ = printer.WriteResult(&text, r, layout.Layout{Verbose: true}) // into memory
	found, err := c.lookup(dir, name)
	if err != nil {
		return err
	}
	var said []string
	for _, a := range r.Lookup.Addrs {
		said = append(said, a.String())
	}
	slices.Sort(said)
	if said = slices.Compact(said); !slices.Equal(said, found) || (r.Verdict == explain.NoSuchName) != (len(found) == 0) {
		return fmt.Errorf("the pod finds %v\n%s%s", found, c.resolvConf(), &text)
	}
	if len(found) == 0 {
		seen.unknown.Add(1)
		return nil
	}
	seen.named.Add(1)
	if !r.Addr.IsValid() { // a headless Service: each address is tried
		for _, b := range r.Backends {
			if err := (connection{from: c.place, network: r.Protocol, to: b.Addr}).ends(
				explain.Result{Verdict: b.Verdict, Backends: []explain.Backend{b}}); err != nil {
				return fmt.Errorf("%s: %w\n%s", b.Addr, err, &text)
			}
		}
		return nil
	}
	if err := (connection{from: c.place, network: r.Protocol, to: r.Addr}).ends(r); err != nil {
		return fmt.Errorf("%w\n%s", err, &text)
	}
	return nil
}

// ends compares how one connection ends with what explain says.
func (c connection) ends(r explain.Result) error {
	possible := []explain.Verdict{r.Verdict}
	answers := slices.ContainsFunc(r.Backends, func(b explain.Backend) bool { return b.Verdict == explain.Delivered })
	if r.Verdict == explain.Delivered || !answers { // the backends can end it in different ways
		for _, b := range r.Backends {
			possible = append(possible, b.Verdict)
		}
	}
	within := poll.Timeout
	if slices.Contains(possible, explain.Dropped) {
		within = silence
	}
	a, err := c.ask(within)
	if r.Verdict == explain.Dropped && stopped(err) {
		return nil
	}
	if got := ended(err); !slices.Contains(possible, got) {
		return fmt.Errorf("the connection is %s: %v, %v", got, a, err)
	}
	return nil
}

func (client) NamespaceLabels(string) (map[string]string, bool) { return nil, false }
func (client) SelectedPods(string, string) ([]model.Pod, bool)  { return nil, true }

func (client) Webhooks(model.ServiceName) []facts.Webhook { return nil }
