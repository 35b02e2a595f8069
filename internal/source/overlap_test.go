package source_test

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"pgregory.net/rapid"

	"minato/internal/dataplane/nftables"
	"minato/internal/model"
	"minato/internal/source"
)

const contestedPort = 30000

func nodeAt(name, addr string) *model.Node {
	return &model.Node{Name: name, Addrs: []netip.Addr{netip.MustParseAddr(addr)}}
}

// contender returns a Service that wants the contested port: at an externalIP, or without one as its NodePort.
func contender(namespace string, created int, externalIP string) *source.ServiceObject {
	s := newService("web", fmt.Sprint("10.96.0.", namespace[0]), externalIP)
	s.Namespace, s.CreationTimestamp = namespace, metav1.Unix(int64(created), 0)
	s.Spec.Ports = []corev1.ServicePort{{Port: contestedPort}}
	if externalIP == "" {
		s.Spec.Type, s.Spec.Ports[0].NodePort = corev1.ServiceTypeNodePort, contestedPort
	}
	return source.ConvertService(s)
}

// answering returns the namespaces whose plans have the contested port at the address of a node.
func answering(s *model.Snapshot, n *model.Node) string {
	var namespaces []string
	for svc := range s.Services() {
		key := nftables.Key{Scope: model.Outside, Addr: n.Addrs[0], Protocol: model.TCP, Port: contestedPort}
		if _, _, ok := nftables.PlanService(svc, n, false).Frontend(key); ok {
			namespaces = append(namespaces, svc.Name.Namespace)
		}
	}
	return strings.Join(namespaces, " ")
}

func TestANodePortAndAnExternalIPContestOnlyOneAddress(t *testing.T) {
	node1, node2 := nodeAt("node1", "192.0.2.11"), nodeAt("node2", "192.0.2.12")
	for _, c := range []struct {
		externalCreated int // the NodePort was created at 2
		winner, loser   string
	}{{1, "blog", "shop"}, {3, "shop", "blog"}} {
		b := complete()
		b.Update(func(batch *source.Batch) {
			batch.Nodes.Replace([]*model.Node{node1, node2})
			batch.Services.Set(contender("blog", c.externalCreated, "192.0.2.11"))
			batch.Services.Set(contender("shop", 2, ""))
		})
		s := b.Current()

		if first, second := answering(s, node1), answering(s, node2); first != c.winner || second != "shop" {
			t.Errorf("%q answers at node1 and %q at node2, want %s and shop", first, second, c.winner)
		}
		want := "192.0.2.11:30000/tcp belongs to Service " + c.winner + "/web, which is older"
		if got := s.Conflicts(); len(got) != 1 || got[0].String() != want || got[0].Loser.Namespace != c.loser {
			t.Errorf("conflicts %v, want that %s is told: %s", got, c.loser, want)
		}
	}
}

func TestAnAddressWithoutNodePortsIsNotContested(t *testing.T) {
	b := complete()
	b.Update(func(batch *source.Batch) {
		batch.Restrictions.ProxySettings = &model.KubeProxySettings{}
		batch.Restrictions.ProxySettings.NodePortAddresses.Ranges = []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}
		batch.Nodes.Set(nodeAt("node1", "192.0.2.11"))
		batch.Services.Set(contender("shop", 1, ""))
		batch.Services.Set(contender("blog", 2, "192.0.2.11"))
	})
	if got := b.Current().Conflicts(); len(got) > 0 {
		t.Errorf("conflicts %v", got)
	}
}

func TestTheOldestServiceHasAContestedPortInAnyOrderOfEvents(t *testing.T) {
	type wish struct {
		created    int
		externalIP string
	}
	addrs := []string{"192.0.2.11", "192.0.2.12"}
	rapid.Check(t, func(t *rapid.T) {
		b, wishes := complete(), map[string]wish{}
		change := func(batch *source.Batch) {
			namespace := rapid.SampledFrom([]string{"a", "b", "c"}).Draw(t, "namespace")
			addr := rapid.SampledFrom(addrs).Draw(t, "address")
			switch rapid.IntRange(0, 4).Draw(t, "event") {
			case 0:
				batch.Nodes.Set(nodeAt(addr, addr))
			case 1:
				batch.Nodes.Delete(model.ObjectName{Name: addr})
			case 2:
				delete(wishes, namespace)
				batch.Services.Delete(model.ObjectName{Namespace: namespace, Name: "web"})
			default:
				w := wish{rapid.IntRange(1, 3).Draw(t, "age"), rapid.SampledFrom([]string{"", addr}).Draw(t, "kind")}
				wishes[namespace] = w
				batch.Services.Set(contender(namespace, w.created, w.externalIP))
			}
		}

		for range rapid.IntRange(1, 15).Draw(t, "batches") {
			b.Update(func(batch *source.Batch) {
				for range rapid.IntRange(1, 3).Draw(t, "events") {
					change(batch)
				}
			})

			for n := range b.Current().Nodes() {
				byAge := []string{"9"} // sorts last, and names no namespace
				for namespace, w := range wishes {
					if w.externalIP == "" || w.externalIP == n.Name {
						byAge = append(byAge, fmt.Sprint(w.created, namespace))
					}
				}
				if got, want := answering(b.Current(), n), slices.Min(byAge)[1:]; got != want {
					t.Fatalf("%q answers at %s, want %q of %v", got, n.Name, want, wishes)
				}
			}
		}
	})
}
