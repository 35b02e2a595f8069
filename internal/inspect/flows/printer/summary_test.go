//go:build linux

package printer

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"minato/internal/inspect/flows"
	"minato/internal/model"
	"minato/internal/model/netpol"
	"minato/internal/source"
	"minato/internal/sys/controlsocket"
	"minato/internal/sys/nfnl"
	"minato/test/kit/filesource"
)

// busyNode tracks a fixed list of connections.
type busyNode struct {
	quietNode
	entries []flows.ConntrackEntry
}

func (n busyNode) Flows(_ context.Context, yield func(flows.ConntrackEntry) error) error {
	for _, entry := range n.entries {
		if err := yield(entry); err != nil {
			return err
		}
	}
	return nil
}

func connection(protocol model.Protocol, client, to, backend, state string) flows.ConntrackEntry {
	from := netip.MustParseAddrPort(client + ":40000")
	return flows.ConntrackEntry{Protocol: protocol, Client: from, TranslatedClient: from, State: state,
		To: netip.MustParseAddrPort(to), Backend: netip.MustParseAddrPort(backend)}
}

func denial(from, to string, protocol model.Protocol, toPod string) netpol.Denial {
	return netpol.Denial{Node: "node1", Direction: netpol.Egress, From: netip.MustParseAddr(from), Packets: 3,
		To: netip.MustParseAddrPort(to), Protocol: protocol, ToPod: toPod, Policies: []string{"shop/deny"}}
}

// printShop prints the traffic of two pods of the Deployment cart, of a bare pod, and of clients outside the cluster.
func printShop(t *testing.T, q controlsocket.Query) string {
	t.Helper()
	data, err := os.ReadFile("../testdata/world.yaml")
	if err != nil {
		t.Fatal(err)
	}
	var objects filesource.Objects
	if err := objects.Parse("world.yaml", data); err != nil {
		t.Fatal(err)
	}
	builder := source.NewBuilder()
	objects.Populate(builder)

	const cart1, cart2, guest, web, webA = "10.244.1.91", "10.244.1.92", "10.244.1.93", "10.96.0.20:80", "10.244.1.5:8080"
	pods := []model.Pod{
		{Namespace: "shop", Name: "cart-1", Owner: "Deployment cart", Addr: netip.MustParseAddr(cart1)},
		{Namespace: "shop", Name: "cart-2", Owner: "Deployment cart", Addr: netip.MustParseAddr(cart2)},
		{Namespace: "visit", Name: "guest", Addr: netip.MustParseAddr(guest)},
		{Namespace: "shop", Name: "done", Phase: "Succeeded", Addr: netip.MustParseAddr(guest)},
	}

	ended := connection(model.TCP, cart1, web, webA, flows.Ended)
	ended.Service = model.ServiceName{Namespace: "default", Name: "web"}
	ended.Ending = model.ScheduledClose{Reason: model.CloseDeadNode, At: time.Now()}
	node := busyNode{entries: []flows.ConntrackEntry{
		connection(model.TCP, cart1, web, webA, nfnl.StateEstablished),
		connection(model.TCP, cart2, web, "10.244.2.5:8080", "time wait"),
		connection(model.UDP, cart2, "10.96.0.21:53", "10.244.2.5:53", nfnl.StateUnreplied),
		connection(model.TCP, guest, web, webA, nfnl.StateSYNSent),
		connection(model.TCP, cart2, web, webA, nfnl.StateSYNSent),
		ended,
	}}
	for i := range 200 {
		node.entries = append(node.entries,
			connection(model.TCP, fmt.Sprint("192.0.2.", i%50), "172.30.0.200:80", webA, nfnl.StateEstablished))
	}

	ofDeletedPod := denial(guest, webA, model.TCP, "default/web-a") // its IP has been reused
	ofDeletedPod.FromPod = "shop/gone"

	var out strings.Builder
	err = Print(t.Context(), &out, Config{
		Nodes:     []Node{node},
		Snapshot:  builder.Current,
		Workloads: flows.WorkloadsByAddr(pods),
		Terminal:  TerminalOf(q),
		Output:    q.Output,
		Denials: func() ([]netpol.Denial, []string) {
			return []netpol.Denial{
				denial(cart1, webA, model.TCP, "default/web-a"),
				denial(cart2, "10.244.2.5:8080", model.TCP, "default/web-b"),
				denial(cart2, "10.96.0.10:53", model.UDP, ""),
				denial(cart2, guest+":22", model.TCP, "visit/guest"),
				ofDeletedPod,
			}, nil
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	return out.String()
}

func TestTheSummaryHasOneRowPerWorkloadServiceAndOutcome(t *testing.T) {
	const want = `
CLIENT         SERVICE                       OUTCOME    COUNT
shop/cart      default/web:80                denied     6 packets
  egress denied by NetworkPolicy shop/deny
shop/cart      default/web:80                ended      1
  minato ended them because the backend's node is dead
shop/cart      default/web:80                no reply   1
  probably the denied connections
shop/cart      kube-system/kube-dns:53/udp   denied     3 packets
  egress denied by NetworkPolicy shop/deny
shop/cart      visit/guest:22 (pod)          denied     3 packets
  egress denied by NetworkPolicy shop/deny
shop/gone      default/web:80                denied     3 packets
  egress denied by NetworkPolicy shop/deny
visit/guest    default/web:80                no reply   1
  default/web-a has not answered
shop/cart      default/sticky:53/udp         one-way    1
  no reply so far, which is normal for some UDP protocols
50 addresses   default/web:80                ok         200
shop/cart      default/web:80                ok         2

-v lists single connections. Refused connections are not listed; look for their
  cause with ` + "`minato explain --all -A`.\n"
	got := printShop(t, controlsocket.Query{Output: controlsocket.OutputText, TerminalWidth: 80})
	if diff := cmp.Diff(want, "\n"+got); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

func TestAPipeGetsTheSummaryOfAWideTerminal(t *testing.T) {
	want := printShop(t, controlsocket.Query{Output: controlsocket.OutputText, TerminalWidth: 1000})
	if diff := cmp.Diff(want, printShop(t, controlsocket.Query{Output: controlsocket.OutputText})); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

func TestANamespaceLimitsEveryText(t *testing.T) {
	for namespace, want := range map[string]struct{ inSummary, inList, absent string }{
		"kube-system": {"kube-dns", "10.96.0.10:53", "default/web"},
		"visit":       {"no reply", "syn sent", "kube-dns"},
		"other":       {"no connection from or to namespace other", "no connection from or to namespace other", "CLIENT"},
	} {
		for _, width := range []int{0, 80} {
			for verbose, present := range map[bool]string{false: want.inSummary, true: want.inList} {
				q := controlsocket.Query{
					Output: controlsocket.OutputText, TerminalWidth: width, Verbose: verbose, Namespace: namespace,
				}
				if got := printShop(t, q); !strings.Contains(got, present) || strings.Contains(got, want.absent) {
					t.Errorf("%+v: want %q, and not %q:\n%s", q, present, want.absent, got)
				}
			}
		}
	}
}

func TestAWatchOfANamespaceDoesNotDependOnTheAgeOfAPod(t *testing.T) {
	for _, c := range []struct {
		client, service string
		shown           bool
	}{
		{"shop/cart", "shop/db", true}, {"", "shop/db", true},
		{"shop/cart", "blog/web", false}, {"", "blog/web", false},
	} {
		var out strings.Builder
		w := NewWriter(&out, controlsocket.OutputText, true, Terminal{Namespace: "shop"})
		flow := flows.Flow{Event: "new", ClientPod: c.client, ClientWorkload: c.client, Service: c.service}
		err := errors.Join(w.Begin(), w.WriteFlow(flow))
		if shown := strings.Contains(out.String(), c.service); err != nil || shown != c.shown {
			t.Errorf("%+v: printed %q, %v", c, &out, err)
		}
	}
}

func TestJSONAndVerboseListSingleConnections(t *testing.T) {
	const flowCount, text = 211, controlsocket.OutputText
	for name, c := range map[string]struct {
		query controlsocket.Query
		lines int
	}{
		"-v in a pipe": {controlsocket.Query{Output: text, Verbose: true}, flowCount + 1},
		"-v":           {controlsocket.Query{Output: text, TerminalWidth: 80, Verbose: true}, flowCount + 1},
		"JSON with -n": {controlsocket.Query{Output: controlsocket.OutputJSON, Namespace: "other"}, flowCount},
		"JSON":         {controlsocket.Query{Output: controlsocket.OutputJSON, TerminalWidth: 80}, flowCount},
	} {
		got := printShop(t, c.query)
		if strings.Count(got, "\n") != c.lines || strings.Contains(got, "shop/cart") {
			t.Errorf("%s: want %d lines without workloads:\n%.600s", name, c.lines, got)
		}
	}
}
