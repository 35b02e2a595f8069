//go:build linux

package nodes

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"minato/test/kit/netnstest"
)

// Docker's bridge begins and ends without its addresses here, so that the street's other parts stay as they are.
const (
	stopDocker  = "ip address flush dev docker0 scope global"
	startDocker = "ip address add 172.17.0.1/16 dev docker0; ip address add 2001:db8:17::1/64 dev docker0 nodad"
)

// newStreetWithoutDocker also returns the host's state.
func newStreetWithoutDocker(t *testing.T, c *Config) (s street, original string) {
	t.Helper()
	s = newStreet(t, c)
	s.shell(t, stopDocker)
	return s, netnstest.Dump(t, s.Host)
}

func (s street) shell(t *testing.T, script string) string {
	t.Helper()
	out := netnstest.Run(t, s.Host, "bash", "-ec", script) // in a guest, sh has the ip of BusyBox built in
	netnstest.WaitForIPv6Addrs(t, s.Host)
	return out
}

// expectGuarded expects that the container has its network, and that the host is no router.
func (s street) expectGuarded(t *testing.T, when string) {
	t.Helper()
	expectReached(t, when+", the internet by the container", true, s.container, s.Internet,
		netnstest.InternetAddr, farAddr6)
	expectReached(t, when+", the neighbour by the internet", false, s.Internet, s.neighbour,
		neighbourAddr, neighbourAddr6)
}

func down(t *testing.T, n *Network) []Notice {
	t.Helper()
	n.Close()
	notices, err := Delete(t.Context(), n.config)
	if err != nil {
		t.Fatal(err)
	}
	return notices
}

func TestDockerThatStartsLaterKeepsItsNetworkUntilItStops(t *testing.T) {
	t.Parallel()
	var c Config
	s, original := newStreetWithoutDocker(t, &c)
	n := up(t, c)
	s.shell(t, startDocker)

	for _, round := range []string{"first", "second"} {
		notices := down(t, n)
		if len(notices) != 2 || !strings.Contains(notices[0].Problem, "IPv4 forwarding stays on, because docker0") {
			t.Errorf("the %s Delete says %v", round, notices)
		}
		s.expectGuarded(t, "after the "+round+" Delete")

		c.StateDir = t.TempDir() // as after `minato delete`
		n = up(t, c)
		s.expectGuarded(t, "after the next Up")
		if strings.Contains(rules(t, s.Host), forwardingGuardTable) {
			t.Error("Up has not adopted the guard")
		}
	}

	s.shell(t, stopDocker)
	if notices := down(t, n); len(notices) > 0 {
		t.Errorf("without Docker, Delete says %v", notices)
	}
	expectNothing(t, s.Topology, c, original)
}

func TestTheGuardSurvivesAFlushOfTheRuleset(t *testing.T) {
	t.Parallel()
	var c Config
	s, _ := newStreetWithoutDocker(t, &c)
	n := up(t, c)
	s.shell(t, startDocker)
	down(t, n)

	s.shell(t, "nft flush ruleset")
	s.expectGuarded(t, "after the flush")
	expectReached(t, "the internet by the neighbour", false, s.neighbour, s.Internet, netnstest.RemoteAddr)

	c.StateDir = t.TempDir() // as after `minato delete`
	n = up(t, c)
	s.expectGuarded(t, "after the next Up")

	s.shell(t, stopDocker)
	down(t, n)
	left := s.shell(t, "sysctl -n net.ipv4.ip_forward net.ipv6.conf.all.forwarding; ip -4 rule; ip -6 rule")
	if !strings.HasPrefix(left, "0\n0\n") || strings.Contains(left, "iif") {
		t.Errorf("without Docker, Delete leaves:\n%s", left)
	}
}

func TestTheGuardEndsWithItsPrintedCommandOrWithAnotherDelete(t *testing.T) {
	for _, byCommand := range []bool{true, false} {
		var c Config
		s, original := newStreetWithoutDocker(t, &c)
		n := up(t, c)
		s.shell(t, startDocker)
		notices := down(t, n)

		s.shell(t, stopDocker)
		if byCommand {
			for _, notice := range notices {
				s.shell(t, notice.Command)
			}
		} else {
			deleteNow(t, c)
		}
		expectNothing(t, s.Topology, c, original)
	}
}

func TestOnlyANewGuestNetworkKeepsForwardingOn(t *testing.T) {
	const (
		bridge = "ip link add virbr0 up type bridge; ip address add 192.168.122.1/24 dev virbr0; "
		tunnel = "ip tuntap add tun0 mode tun; ip link set tun0 up; ip address add 10.8.0.1/24 dev tun0; "
		guest  = "ip tuntap add vnet0 mode tap; ip link set vnet0 master virbr0; "
		card   = "ip link add link wan0 name card0 type macvlan; ip link set card0 master virbr0; "
	)
	for name, c := range map[string]struct{ before, during, want string }{
		"a new bridge":                    {"", bridge, "1 0"},
		"a new tunnel":                    {"", tunnel, "1 0"},
		"a new guest on an old bridge":    {bridge, guest, "1 0"},
		"a new bridge with only IPv6":     {"", "ip link add six up type bridge; ip address add fd00:9::1/64 dev six", "0 1"},
		"an old bridge and tunnel":        {bridge + guest + tunnel, "", "0 0"},
		"a tunnel that has reconnected":   {tunnel, "ip link delete tun0; " + tunnel, "0 0"},
		"a bridge that is gone again":     {"", bridge + "ip link delete virbr0", "0 0"},
		"a bridge that is down":           {"", bridge + "ip link set virbr0 down", "0 0"},
		"a bridge with a network card":    {"", bridge + card, "0 0"},
		"a tunnel with the default route": {"", tunnel + "ip route replace default dev tun0", "0 0"},
		"forwarding that was turned off":  {"", bridge + "sysctl net.ipv4.ip_forward=0", "0 0"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := netnstest.New(t)
			run(t, w, "sh", "-ec", c.before)
			n := up(t, dual(t, w, config(t, w, 1)))
			run(t, w, "sh", "-ec", c.during)
			notices := down(t, n)

			values := netnstest.Run(t, w.Host, "sysctl", "-n", ipv4ForwardingSysctl, ipv6ForwardingSysctl)
			if got := strings.Join(strings.Fields(values), " "); got != c.want {
				t.Errorf("the forwarding of IPv4 and IPv6 is %s, want %s", got, c.want)
			}
			kept := strings.Count(c.want, "1")
			said := strings.Count(fmt.Sprint(notices), "stays on")
			if guards := strings.Count(rules(t, w.Host), forwardingGuardTable); guards != kept || said != kept {
				t.Errorf("%d guards and the notices %v, want %d of each", guards, notices, kept)
			}
		})
	}
}

func TestARouterGetsNoGuard(t *testing.T) {
	var c Config
	s, _ := newStreetWithoutDocker(t, &c)
	s.shell(t, "sysctl net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1")
	n := up(t, c)
	s.shell(t, startDocker)

	if notices := down(t, n); len(notices) > 0 {
		t.Errorf("Delete says %v", notices)
	}
	expectReached(t, "the neighbour by the internet", true, s.Internet, s.neighbour, neighbourAddr, neighbourAddr6)
}

// The younger instance finds Docker running, and has only IPv4.
func TestDockerThatStartsBetweenTwoInstancesKeepsItsNetwork(t *testing.T) {
	t.Parallel()
	var c Config
	s, original := newStreetWithoutDocker(t, &c)
	older := up(t, c)
	s.shell(t, startDocker)
	younger := up(t, secondInstance(t, s.Topology))

	down(t, older)
	expectReached(t, "the internet by a pod", true, attach(t, younger, "node1").NS, s.Internet, netnstest.RemoteAddr)
	down(t, younger)
	s.expectGuarded(t, "after both instances")

	s.shell(t, stopDocker)
	deleteNow(t, younger.config)
	expectNothing(t, s.Topology, c, original)
}

func TestASavedCopyOfTheGuardLoadsAndDoesNothing(t *testing.T) {
	var c Config
	s, _ := newStreetWithoutDocker(t, &c)
	n := up(t, c)
	s.shell(t, startDocker)
	down(t, n)

	file := filepath.Join(t.TempDir(), "nftables.conf")
	s.shell(t, "nft list ruleset >"+file+"; nft flush ruleset; nft --file "+file) // as if the machine booted as a router
	s.shell(t, "ip -4 rule flush protocol 77; ip -6 rule flush protocol 77")
	if notices := down(t, up(t, c)); len(notices) > 0 {
		t.Errorf("Delete says %v", notices)
	}
	expectReached(t, "the neighbour by the internet", true, s.Internet, s.neighbour, neighbourAddr, neighbourAddr6)
}

func TestTheLANReachesOnlyThePublishedPortsOfDockerAfterDelete(t *testing.T) {
	t.Parallel()
	var c Config
	s, _ := newStreetWithoutDocker(t, &c)
	n := up(t, c)
	s.shell(t, startDocker+"; iptables -t nat -A PREROUTING -p tcp --dport 8080 -j DNAT --to "+containerAddr+":80")
	down(t, n)

	netnstest.ServeTCP(t, s.container, "web", containerAddr+":80")
	netnstest.MustEcho(t, s.Internet, "tcp", netnstest.HostAddr+":8080")
	expectReached(t, "an unpublished port by the internet", false, s.Internet, s.container, containerAddr)

	guest := netnstest.NewNamespace(t, "guest")
	netnstest.AddVethPair(t, s.Host, "vnet0", "", guest, "eth0", "192.168.122.2/24")
	s.shell(t, `ip link add virbr0 up type bridge; ip link set vnet0 master virbr0
		ip address add 192.168.122.1/24 dev virbr0`)
	netnstest.Run(t, guest, "ip", "route", "add", "default", "via", "192.168.122.1")
	netnstest.MustEcho(t, guest, "tcp", netnstest.HostAddr+":8080")
	expectReached(t, "an unpublished port by a virtual machine", false, guest, s.container, containerAddr)
}

// Docker may have been restarted in the meantime, without a container so far.
func TestDeleteNamesAnOlderGuestNetworkThatLosesForwarding(t *testing.T) {
	var c Config
	newStreet(t, &c)
	notices := down(t, up(t, c))
	if len(notices) != 2 || !strings.Contains(notices[0].Problem, "off again") ||
		!strings.Contains(notices[0].Problem, "docker0") {
		t.Errorf("Delete says %v", notices)
	}
}
