//go:build linux

package walkthrough

import (
	"fmt"
	"strings"
	"testing"

	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
	"minato/test/kit/testenv"
	"minato/test/kit/world"
)

func addServiceCIDR(t *testing.T, w *world.World, name, cidr string) {
	w.Must(t, "sh", "-ec", fmt.Sprintf(`echo '{"apiVersion": "networking.k8s.io/v1", "kind": "ServiceCIDR",
		"metadata": {"name": %q}, "spec": {"cidrs": [%q]}}' | k create -f -`, name, cidr))
}

// checkAddedRange adds a Service range, and deletes it again. inside starts a command on a node.
// The pod web must exist.
func checkAddedRange(t *testing.T, w *world.World, inside string) {
	curl := inside + " curl -sS -m 1 "
	w.Internet.Own(t, "10.200.0.8")
	w.Internet.Own(t, "10.200.0.9")
	w.Must(t, "sh", "-ec", curl+"10.200.0.9")
	addServiceCIDR(t, w, "more", "10.200.0.0/24")
	untilShows(t, w, "k expose pod web --name added --cluster-ip 10.200.0.8", "exposed")
	untilShows(t, w, curl+"10.200.0.8", "nginx")
	untilShows(t, w, curl+"10.200.0.8:8080", "curl: (7)")
	untilShows(t, w, curl+"10.200.0.9", "curl: (28)")
	untilShows(t, w, "minato explain -v 10.200.0.9:80", "no Service has the address")
	w.Must(t, "sh", "-ec", "k delete service added; k delete servicecidr more --wait=false")
	untilShows(t, w, curl+"10.200.0.9 && echo answered", "answered")
}

func TestALaptopWithAVPN(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	const resolver, proxy, via = "10.100.0.53", "10.100.0.7", " via " + netnstest.InternetAddr
	w := world.Start(t, world.Config{
		Up: []string{"--nodes", "1"}, Images: []string{"nginx"}, IPv4: "the routes are of IPv4",
		Prepare: func(w *netnstest.Topology) {
			netnstest.Shell(t, w.Host, "ip route add 0.0.0.0/1"+via+"; ip route add 128.0.0.0/1"+via)
		},
	})
	w.Must(t, "sh", "-ec", "k run web --image=nginx --port=80; k expose pod web --cluster-ip 10.96.5.5")
	for _, addr := range []string{resolver, proxy, "10.244.9.9", "10.96.5.5"} {
		w.Internet.Own(t, addr)
	}
	const onNode = "minato node exec node1 --"
	untilShows(t, w, onNode+" curl -sS -m 1 10.96.5.5", "nginx")

	t.Run("TheHostReachesOtherMachinesInTheRanges", func(t *testing.T) {
		for _, addr := range []string{resolver, proxy, "10.244.9.9"} {
			w.Must(t, "curl", "-sS", addr)
		}
		untilShows(t, w, "curl -sS -m 1 10.96.5.5", "curl: (7)")
		untilShows(t, w, onNode+" curl -sS -m 1 "+proxy, "curl: (28)")
	})
	t.Run("ExplainFollowsARouteToANode", func(t *testing.T) {
		untilShows(t, w, "minato explain -v 10.96.5.5:80 --from lan", "refused")
		for _, to := range [][2]string{{"10.96.0.0/12", "10.96.5.5"},
			{"10.244.0.0/16", w.Kubectl(t, "get", "pod", "web", "-o", "jsonpath={.status.podIP}")}} {
			w.Must(t, "ip", "route", "add", to[0], "via", world.Default().Node(1))
			defer w.OnLAN("ip", "route", "delete", to[0], "via", world.Default().Node(1))
			untilShows(t, w, "curl -sS -m 1 "+to[1], "nginx")
			if r := w.Verb("explain", to[1]+":80", "--from", "lan"); r.Err != nil {
				t.Error(r.Output())
			}
		}
	})
	t.Run("AnAddedServiceCIDR", func(t *testing.T) { checkAddedRange(t, w, onNode) })
	t.Run("AnExitNode", func(t *testing.T) {
		w.Must(t, "sh", "-ec", "ip route add default"+via+" table 52; ip rule add pref 5270 lookup 52")
		defer w.Shell("/", "ip rule delete pref 5270; ip route flush table 52")
		untilShows(t, w, onNode+" curl -sSk -m 1 https://10.96.0.1/version", "gitVersion")
		untilShows(t, w, "k exec web -- nginx -v", "nginx version")
		untilShows(t, w, "minato status && echo all is well", "all is well")
	})
	t.Run("ACompanyRouteAndItsDNSServer", func(t *testing.T) {
		netnstest.ServeUDP(t, w.Topology.Internet, "resolver", resolver+":53")
		w.Must(t, "sh", "-ec", "minato down; ip route add 10.0.0.0/8"+via)
		defer w.OnLAN("ip", "route", "delete", "10.0.0.0/8", "via", netnstest.InternetAddr)
		r := w.Shell("/", "minato up --detach --upstream-dns "+resolver)
		if r.Err != nil || !strings.Contains(r.Output(), "10.96.0.0/12 overlaps the route to 10.0.0.0/8") {
			t.Fatalf("%v\n%s", r.Err, r.Output())
		}
		w.Kubectl(t, "expose", "pod", "web", "--name", "taker", "--cluster-ip", resolver)
		untilShows(t, w, "minato status -v", "default/taker has the ClusterIP "+resolver+", which is also a DNS server")
		netnstest.MustEcho(t, w.Host, "udp", resolver+":53")
	})
}

func TestAHostNodeWithASmallServiceRangeAndAddedOnes(t *testing.T) {
	t.Parallel()
	w := world.Start(t, world.Config{Up: []string{"--host", "--service-cidr", "10.96.0.0/28"}, Images: []string{"nginx"},
		IPv4: "the ranges are of IPv4"})
	w.Must(t, "sh", "-ec", "k run web --image=nginx --port=80; k expose pod web")
	ip := w.Kubectl(t, "get", "service", "web", "-o", "jsonpath={.spec.clusterIP}")
	untilShows(t, w, "curl -sS -m 1 "+ip, "nginx")
	checkAddedRange(t, w, "")

	addServiceCIDR(t, w, "wide", "10.201.0.0/16")
	untilShows(t, w, "ip route", "10.201.0.0/16")
	netnstest.AddVethPair(t, w.Host, "lan0", "10.201.3.1/24", w.Topology.Internet, "lan1", "10.201.3.2/24")
	defer w.OnLAN("ip", "link", "delete", "lan0")
	poll.OKWithin(t, podTime, func() error {
		if r := w.OnLAN("curl", "-sS", "-m", "1", "10.201.3.2"); r.Err != nil {
			return fmt.Errorf("the machine has lost its LAN: %s", r.Output())
		}
		return nil
	})
	untilShows(t, w, "minato status -v", "an added ServiceCIDR overlaps link lan0")
}
