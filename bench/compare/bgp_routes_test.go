//go:build linux

package compare

import (
	"fmt"
	"net/netip"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"minato/test/kit/router"
)

// TestBGPRoutes checks that BIRD gets the same routes from minato-agent and from MetalLB's native speaker.
func TestBGPRoutes(t *testing.T) {
	needPrograms(t)
	for _, s := range []speaker{nativeSpeaker(), minatoSpeaker("proxy,loadbalancer")} {
		t.Run(s.name, func(t *testing.T) {
			w := newWorld(t)
			a := w.startAPI(t, t.TempDir())
			a.prepareBGP(t)
			configureRoutes(t, a)
			external, _ := w.startRouter(t, 0, routerASN, router.Neighbor{ASN: 4200000001, Password: "secret"})
			internal, _ := w.startRouter(t, 1, nodeASN, router.Neighbor{ASN: nodeASN})
			otherRack, _ := w.startRouter(t, 2, routerASN, router.Neighbor{ASN: nodeASN})
			w.startSpeaker(t, s, a)

			// This is the one intended difference: without localPref, minato sends 100, like MetalLB's FRR mode.
			unset := 100
			if s.name == speakerName {
				unset = 0
			}
			const byExternal, byInternal = " via 172.31.0.2 IGP path=[4200000001] ", " via 172.31.1.2 IGP path=[] "
			external.AwaitRoutes(
				"198.18.0.1/32"+byExternal+"pref=100",
				"198.18.0.2/32"+byExternal+"pref=100",
				"198.18.1.0/24"+byExternal+"pref=100 64512:24",
				"198.18.2.1/32"+byExternal+"pref=100 64512:1 64512:2")
			internal.AwaitRoutes(
				"198.18.0.1/32"+byInternal+fmt.Sprint("pref=", unset),
				"198.18.0.2/32"+byInternal+fmt.Sprint("pref=", unset),
				"198.18.1.1/32"+byInternal+"pref=300 64512:7 65535:65281",
				"198.18.1.2/32"+byInternal+"pref=300 64512:7 65535:65281")
			otherRack.AwaitRoutes()
		})
	}
}

func configureRoutes(t *testing.T, a *realAPI) {
	const thisNode, otherNodes = "nodeSelectors: [{matchLabels: {kubernetes.io/hostname: " + nodeName + "}}]",
		"nodeSelectors: [{matchLabels: {rack: other}}]"
	for _, o := range [][3]string{
		{"BGPPeer", "external", "myASN: 4200000001, peerASN: 64513, peerAddress: 172.31.0.1, password: secret"},
		{"BGPPeer", "internal", "myASN: 64512, peerASN: 64512, peerAddress: 172.31.1.1, " + thisNode},
		{"BGPPeer", "other-rack", "myASN: 64512, peerASN: 64513, peerAddress: 172.31.2.1, " + otherNodes},
		{"Community", "known", "communities: [{name: no-export, value: '65535:65281'}]"},
		{"IPAddressPool", "plain", "addresses: [198.18.0.0/24]"},
		{"IPAddressPool", "summed", "addresses: [198.18.1.0/24]"},
		{"IPAddressPool", "twice", "addresses: [198.18.2.0/24]"},
		{"IPAddressPool", "elsewhere", "addresses: [198.18.3.0/24]"},
		{"BGPAdvertisement", "plain", "ipAddressPools: [plain]"},
		{"BGPAdvertisement", "sum", "ipAddressPools: [summed], peers: [external], aggregationLength: 24, " +
			"communities: ['64512:24']"},
		{"BGPAdvertisement", "each", "ipAddressPools: [summed], peers: [internal], localPref: 300, " +
			"communities: [no-export, '64512:7']"},
		{"BGPAdvertisement", "first", "ipAddressPools: [twice], peers: [external], communities: ['64512:1']"},
		{"BGPAdvertisement", "second", "ipAddressPools: [twice], peers: [external], communities: ['64512:2']"},
		{"BGPAdvertisement", "elsewhere", "ipAddressPools: [elsewhere], " + otherNodes},
	} {
		a.configure(t, o[0], o[1], o[2])
	}
	const cluster, local = corev1.ServiceExternalTrafficPolicyCluster, corev1.ServiceExternalTrafficPolicyLocal
	for i, c := range []struct {
		addr     string
		policy   corev1.ServiceExternalTrafficPolicy
		endpoint string // its node; empty: the Service has no endpoint
	}{
		{"198.18.0.1", cluster, "node2"}, {"198.18.0.2", local, nodeName}, {"198.18.0.3", local, "node2"},
		{"198.18.0.4", cluster, ""}, {"198.18.1.1", cluster, "node2"}, {"198.18.1.2", cluster, "node2"},
		{"198.18.2.1", cluster, "node2"}, {"198.18.3.1", cluster, "node2"},
	} {
		if c.endpoint != "" {
			slice := size{1, 1}.slice(i, netip.Addr{})
			slice.Endpoints[0].NodeName = &c.endpoint
			create(t, a.core.DiscoveryV1().EndpointSlices(namespace), slice)
		}
		s := balancer(i)
		s.Spec.LoadBalancerIP, s.Spec.ExternalTrafficPolicy = c.addr, c.policy
		if err := a.addBalancer(t.Context(), s); err != nil {
			t.Fatal(err)
		}
	}
}
