package remote

import (
	"strings"
	"testing"

	"minato/internal/inspect/explain"
)

func TestManifestsUseTheirOwnPools(t *testing.T) {
	metalLB := func(kind, spec string) string {
		return document("metallb.io/v1beta1", kind, "lan, namespace: lb", spec)
	}
	web := func(spec string) string {
		return document("v1", "Pod", "web, labels: {app: web}", "containers: [{ports: [{containerPort: 80}]}]") +
			document("v1", "Service", "web", "selector: {app: web}, type: LoadBalancer, ports: [{port: 80}], "+spec)
	}
	pool, layer2 := metalLB("IPAddressPool", "addresses: [203.0.113.8/29]"), metalLB("L2Advertisement", "")
	for name, c := range map[string]struct{ manifests, want string }{
		"layer 2":             {web("") + pool + layer2, "node1 announces 203.0.113.8 on the LAN (pool lan)"},
		"a requested address": {web("loadBalancerIP: 203.0.113.9") + pool + layer2, "node1 announces 203.0.113.9"},
		"BGP": {web("") + pool + metalLB("BGPAdvertisement", "") +
			metalLB("BGPPeer", "myASN: 1, peerASN: 2, peerAddress: 192.0.2.254"), "whether the BGP sessions are up"},
		"nodes with labels": {web("") + pool + metalLB("L2Advertisement", "nodeSelectors: [{matchLabels: {a: b}}]"),
			"the node that receives packets for 203.0.113.8 is unknown"},
		"both, without a peer": {web("") + pool + layer2 + metalLB("BGPAdvertisement", ""), "203.0.113.8 is unknown"},
		"the address of another class": {web("") + pool + layer2 + strings.ReplaceAll(
			web("loadBalancerIP: 203.0.113.8, loadBalancerClass: a.test/b"), "web", "old"), "is unknown"},
		"no advertisement": {web("") + pool, ":5: IPAddressPool lb/lan: "},
		"an address of no pool": {web("loadBalancerIP: 198.51.100.1") + pool + layer2,
			`:3: Service default/web: with only the pools in the files: "198.51.100.1" is not allowed`},
		"an invalid range":   {web("") + metalLB("IPAddressPool", "addresses: [many]"), "spec.addresses[0]"},
		"a wrong type":       {web("") + metalLB("IPAddressPool", "addresses: many"), "spec.addresses must be a list"},
		"a misspelled field": {web("") + pool + metalLB("L2Advertisement", "pools: []"), `unknown field "spec.pools"`},
	} {
		got := askFiles(t, c.manifests, explain.Query{To: "svc/web", From: "lan"})
		if strings.Count(got, c.want) != 1 || !strings.Contains(got, "delivered") || strings.Contains(got, "other kinds") {
			t.Errorf("%s: want %q once in\n%s", name, c.want, got)
		}
		if all := askFiles(t, c.manifests, explain.Query{}); !strings.Contains(all, "0 broken, 0 warnings") {
			t.Errorf("%s:\n%s", name, all)
		}
	}
}
