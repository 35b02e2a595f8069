//go:build linux

package walkthrough

import (
	"fmt"
	"strings"
	"testing"

	"minato/test/kit/poll"
	"minato/test/kit/router"
	"minato/test/kit/world"
)

const routedPool = `
apiVersion: metallb.io/v1beta1
kind: IPAddressPool
metadata: {namespace: metallb-system, name: routed}
spec: {addresses: [192.0.2.80/28]}
---
apiVersion: metallb.io/v1beta1
kind: BGPAdvertisement
metadata: {namespace: metallb-system, name: routed}
spec: {communities: ["64500:1"]}
---
apiVersion: v1
kind: Secret
metadata: {namespace: metallb-system, name: top}
type: kubernetes.io/basic-auth
stringData: {password: sesame}
---
apiVersion: metallb.io/v1beta2
kind: BGPPeer
metadata: {namespace: metallb-system, name: top}
spec: {myASN: 64500, peerASN: 64501, peerAddress: 172.30.0.1, passwordSecret: {name: top}}
---
apiVersion: metallb.io/v1beta1
kind: BGPPeer
metadata: {namespace: metallb-system, name: wrong}
spec: {myASN: 64500, peerASN: 64501, peerAddress: 172.30.0.1, peerPort: 1790}
`

// The router is BIRD on the host, which is also the client.
func TestARouterLearnsAddressesFromAllNodes(t *testing.T) {
	t.Parallel()
	w := world.Start(t, world.Config{IPv4: "the pool has addresses of IPv4"})
	config := router.Config{ASN: 64501}
	for i := 1; i <= 3; i++ {
		config.Neighbors = append(config.Neighbors,
			router.Neighbor{Addr: world.Default().Node(i), ASN: 64500, Password: "sesame"})
	}
	bird := router.Start(t, router.BIRD, w.Host, config)
	awaitRoutesOf := func(nodes ...int) {
		t.Helper()
		var routes []string
		for _, i := range nodes {
			routes = append(routes, "192.0.2.80/32 via "+world.Default().Node(i)+" IGP path=[64500] pref=100 64500:1")
		}
		bird.AwaitRoutes(routes...)
		poll.OKWithin(t, podTime, func() error {
			r := w.OnLAN("curl", "-sS", "-m", "3", "-o", "/dev/null", "-w", "%{http_code}", "http://192.0.2.80")
			if r.Stdout != "200" {
				return fmt.Errorf("%v %s", r.Err, r.Output())
			}
			return nil
		})
	}
	applyPoolCRDs(t, w)
	if r := w.Shell("/", "kubectl apply -f - <<'END'\n"+routedPool+"---"+control+"END"); r.Err != nil {
		t.Fatal(r.Output())
	}
	awaitRoutesOf(1, 2, 3)
	for command, want := range map[string][]string{
		"minato status -v":                                 {"wrong", "172.30.0.1:1790: connection refused"},
		"minato show announcements":                        {"192.0.2.80", "node3", "top", "connection refused"},
		"minato explain -v 192.0.2.80:80 --from lan":       {"node1", "node2", "node3", "top"},
		"kubectl -n metallb-system get servicebgpstatuses": {"node1", "node2", "node3", "control"},
		"kubectl -n metallb-system get events":             {"BGPSessionUp", "BGPSessionDown", "connection refused"},
	} {
		var got string
		poll.OKWithin(t, podTime, func() error {
			got = w.Shell("/", command).Output()
			for _, text := range want {
				if !strings.Contains(got, text) {
					return fmt.Errorf("%s does not say %q:\n%s", command, text, got)
				}
			}
			return nil
		})
		if t.Logf("$ %s\n%s", command, got); strings.Contains(got, "sesame") {
			t.Errorf("%s shows the password", command)
		}
	}

	for _, command := range []string{"stop", "pause-agent"} {
		if r := w.Verb("node", command, "node2"); r.Err != nil {
			t.Fatal(r.Output())
		}
		awaitRoutesOf(1, 3)
		if r := w.Verb("node", "start", "node2"); r.Err != nil {
			t.Fatal(r.Output())
		}
		awaitRoutesOf(1, 2, 3)
	}
	if n := strings.Count(bird.Log(), "graceful shutdown of 192.0.2.80"); n != 1 {
		t.Errorf("%d withdrawals were announced, want that of the node that was stopped", n)
	}
	w.Kubectl(t, "-n", "metallb-system", "delete", "bgppeers", "--all")
	bird.AwaitRoutes()
}
