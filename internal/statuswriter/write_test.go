package statuswriter

import (
	"log/slog"
	"net/netip"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes/fake"
	clienttesting "k8s.io/client-go/testing"
	"k8s.io/client-go/tools/record"

	"minato/internal/apply/status"
	"minato/internal/model"
	"minato/internal/source"
)

// withPool returns a snapshot with the pool 192.0.2.0/28.
func withPool() *model.Snapshot {
	return model.EmptySnapshot().Edit(func(e *model.Editor) {
		e.SetLoadBalancing(&model.LoadBalancing{Pools: []model.Pool{{Name: "lan", AutoAssign: true,
			Ranges: []model.AddrRange{model.RangeFromPrefix(netip.MustParsePrefix("192.0.2.0/28"))}}}})
	})
}

func TestAStatusThatIsNewerThanTheSnapshotIsNotOverwritten(t *testing.T) {
	type entries = []corev1.LoadBalancerIngress
	pooled, named := entries{{IP: "192.0.2.7"}}, entries{{Hostname: "lb.example.com"}}
	for name, c := range map[string]struct {
		asks         string
		seen, newest entries
		writes       int
	}{
		"an address is given":      {"", nil, nil, 1},
		"an address is taken back": {"203.0.113.1", pooled, pooled, 1},
		"a cloud was faster":       {"", nil, named, 0},
		"the last leader was":      {"", nil, pooled, 0},
	} {
		web := &corev1.Service{ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: "web", ResourceVersion: "41"},
			Spec: corev1.ServiceSpec{Type: corev1.ServiceTypeLoadBalancer, ClusterIP: "10.96.0.2", LoadBalancerIP: c.asks}}
		web.Status.LoadBalancer.Ingress = c.seen
		s := withPool().Edit(func(e *model.Editor) { e.SetService(&source.ConvertService(web).Service) })
		web.Status.LoadBalancer.Ingress = c.newest
		client := fake.NewClientset(web)
		NewAddressWriter(AddressConfig{API: API{Client: client, Board: new(status.Board), Log: slog.New(slog.DiscardHandler),
			Events: new(record.FakeRecorder)}}).reconcile(t.Context(), s)
		writes := 0
		for _, a := range client.Actions() {
			if patch, ok := a.(clienttesting.PatchAction); ok {
				if writes++; !strings.Contains(string(patch.GetPatch()), `"resourceVersion":"41"`) {
					t.Errorf("%s: the API would accept %s for any version", name, patch.GetPatch())
				}
			}
		}
		if writes != c.writes {
			t.Errorf("%s: %d writes, want %d", name, writes, c.writes)
		}
	}
}

func TestOnlyANodeInAPoolMakesTheWriterDecideAgain(t *testing.T) {
	for addr, want := range map[string]bool{"192.0.2.1": true, "198.51.100.1": false} {
		w, s := NewAddressWriter(AddressConfig{}), withPool()
		w.detectChanges(s)
		node := &model.Node{Name: "node1", Addrs: []netip.Addr{netip.MustParseAddr(addr)}}
		if got := w.detectChanges(s.Edit(func(e *model.Editor) { e.SetNode(node) })); got != want {
			t.Errorf("a new node at %s: %t", addr, got)
		}
	}
}
