//go:build linux

package walkthrough

import (
	"fmt"
	"strings"
	"testing"

	"minato/test/kit/poll"
	"minato/test/kit/world"
)

const officePools = `
apiVersion: metallb.io/v1beta1
kind: IPAddressPool
metadata: {namespace: metallb-system, name: office}
spec:
  addresses: [172.30.0.210-172.30.0.219]
  serviceAllocation: {namespaces: [default]}
---
apiVersion: metallb.io/v1beta1
kind: L2Advertisement
metadata: {namespace: metallb-system, name: office}
spec:
  ipAddressPools: [office]
  nodeSelectors: [{matchLabels: {lan: office}}]
`

// applyPoolCRDs runs the first commands of the guide, in a folder without a checkout.
func applyPoolCRDs(t *testing.T, w *world.World) {
	t.Helper()
	for _, line := range []string{"minato crds | kubectl apply -f -",
		"minato crds | kubectl wait --for=condition=Established -f -"} {
		if r := w.Shell("/", printedIn(t, "guides/loadbalancer.md", line)); r.Err != nil {
			t.Fatalf("%s: %v\n%s", line, r.Err, r.Output())
		}
	}
}

// MetalLB's custom resources do the same in `minato up` as in a cluster with MetalLB.
func TestAddressesComeFromMetalLBsCustomResources(t *testing.T) {
	t.Parallel()
	w := world.Start(t, world.Config{IPv4: "the pool has addresses of IPv4"})
	applyPoolCRDs(t, w)
	w.Kubectl(t, "label", "node", "node3", "lan=office")
	w.Kubectl(t, "create", "namespace", "shop")
	if r := w.Shell("/", "kubectl apply -f - <<'END'\n"+control+"---"+officePools+"END"); r.Err != nil {
		t.Fatal(r.Output())
	}
	w.Kubectl(t, "-n", "shop", "create", "service", "loadbalancer", "other", "--tcp=80")
	poll.OKWithin(t, podTime, func() error {
		r := w.OnLAN("curl", "-sS", "-m", "3", "-o", "/dev/null", "-w", "%{http_code}", "http://172.30.0.210")
		if r.Stdout != "200" {
			return fmt.Errorf("%v %s", r.Err, r.Output())
		}
		return nil
	})
	for command, want := range map[string][]string{
		"minato show announcements":                    {"172.30.0.210   node3 ", "node1: no L2Advertisement selects the node"},
		"minato explain -v 172.30.0.210:80 --from lan": {"node3 announces 172.30.0.210 on the LAN (pool office)"},
		"minato show addresses":                        {"the IPAddressPools", `pool "office" does not serve namespace shop`},
		"minato status -v":                             {`pool "office" does not serve namespace shop`},
		"kubectl -n metallb-system get ipaddresspools": {`office   true          ["172.30.0.210-172.30.0.219"]   1          9`},
	} {
		r := w.Shell("/", command)
		t.Logf("$ %s\n%s", command, r.Output())
		for _, text := range want {
			if !strings.Contains(r.Output(), text) {
				t.Errorf("%s does not say %q", command, text)
			}
		}
	}
	wantEvent(t, w, "Service/other", []string{"AllocationFailed", `pool "office" does not serve namespace shop`})
	w.Kubectl(t, "label", "node", "node3", "lan-")
	poll.OKWithin(t, podTime, func() error {
		if r := w.Shell("/", "minato show announcements"); !strings.Contains(r.Output(), "172.30.0.210   <none>") {
			return fmt.Errorf("still announced:\n%s", r.Output())
		}
		return nil
	})
}
