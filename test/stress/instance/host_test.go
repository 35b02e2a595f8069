//go:build linux

package instance

import (
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"minato/internal/cluster/nodes"
	"minato/internal/sys/netns"
	"minato/test/kit/netnstest"
	"minato/test/kit/testenv"
	"minato/test/kit/world"
)

var changes = flag.Int("changes", 100, "how often the host is changed, in each mode")

// repairTime is how long minato may take to repair a change of the host, or to name it.
const repairTime = 15 * time.Second

// TestTheHostChangesAtRandom does to the host what VPNs, firewalls and routers do. A twin of the host, without minato,
// gets the same changes. It shows what the host must look like after `delete`.
func TestTheHostChangesAtRandom(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Logf("-seed %d", *seed)
	for i, mode := range []string{virtualNodes, hostNode} {
		t.Run(mode, func(t *testing.T) {
			random := rand.New(rand.NewPCG(*seed, uint64(i)))
			l := startLaptop(t, mode)
			stop := l.traffic.keep(t)
			l.judge(t)
			groups := slices.Sorted(maps.Keys(hostChanges))
			var slowest time.Duration
			named := 0
			for round := range *changes {
				did := l.change(t, groups[random.IntN(len(groups))], random)
				t.Logf("%d: %s", round+1, did)
				took, flows := l.judge(t)
				t.Logf("   flows %t after %v", flows, took.Round(100*time.Millisecond))
				slowest = max(slowest, took)
				if !flows {
					named++
				}
			}
			stop()
			t.Logf("%d changes; `status` named the cause after %d; the slowest took %v", *changes, named,
				slowest.Round(100*time.Millisecond))
			if r := l.w.Verb("delete"); r.Err != nil {
				t.Fatalf("delete: %v\n%s", r.Err, r.Output())
			}
			if diff := netnstest.Diff(comparableDump(t, l.twin), comparableDump(t, l.w.Host)); diff != "" {
				t.Errorf("after `delete`, the host differs from its twin:\n%s", diff)
			}
		})
	}
}

// laptop is a host with minato, and its twin without.
type laptop struct {
	w       *world.World
	mode    string
	twin    netns.NS
	traffic *traffic
	active  map[string]hostChange // by group
}

func startLaptop(t *testing.T, mode string) *laptop {
	up := []string{"--nodes", "2"}
	if mode == hostNode {
		up = []string{"--host", "--lb-range", "198.51.100.200-198.51.100.210"}
	}
	equip := func(w *netnstest.Topology) {
		netnstest.AddVethPair(t, w.Host, "vpn0", "192.0.2.1/24", w.Internet, "vpn0", "192.0.2.2/24")
		netnstest.AddVethPair(t, w.Host, "docker0", "172.17.0.1/16", w.Internet, "container0", "")
		netnstest.Run(t, w.Host, "sysctl", "-w", "net.ipv4.conf.all.rp_filter=0")
		netnstest.Run(t, w.Internet, "sysctl", "-w", "net.ipv4.conf.all.rp_filter=0", "net.ipv4.conf.vpn0.rp_filter=0")
		for _, link := range []string{netnstest.InternetLink, "vpn0"} { // a veth passes bundled segments of any length
			netnstest.Run(t, w.Internet, "ip", "link", "set", link, "gso_max_segs", "1")
		}
	}
	twin := netnstest.New(t)
	equip(twin)
	w := world.Start(t, world.Config{Up: up, Images: []string{"nginx"}, Prepare: equip, IPv4: "the changes are of IPv4"})
	l := &laptop{w: w, mode: mode, twin: twin.Host, traffic: startTraffic(t, w, mode), active: map[string]hostChange{}}
	t.Cleanup(func() { // the world compares the host with what it was before the start
		for _, c := range l.active {
			l.shell(c, c.undo)
		}
		netnstest.Run(t, w.Host, "nft", "flush", "ruleset")
	})
	return l
}

// change undoes the change of a group, or makes one.
func (l *laptop) change(t *testing.T, group string, random *rand.Rand) (did string) {
	if c, ok := l.active[group]; ok {
		delete(l.active, group)
		l.shell(c, c.undo) // it fails if another change has removed the same thing
		return "no longer " + c.name
	}
	possible := slices.DeleteFunc(slices.Clone(hostChanges[group]),
		func(c hostChange) bool { return c.only != "" && c.only != l.mode })
	c := possible[random.IntN(len(possible))]
	if err := l.shell(c, c.do); err != nil {
		t.Fatalf("%s: %v", c.name, err)
	}
	if c.undo != "" {
		l.active[group] = c
	}
	return c.name
}

func (l *laptop) shell(c hostChange, line string) error {
	if !c.ofMinato {
		if _, err := netnstest.TryRun(l.twin, "sh", "-c", line); err != nil && line == c.do {
			return fmt.Errorf("on the twin: %w", err)
		}
	}
	_, err := netnstest.TryRun(l.w.Host, "env", "LINK="+nodes.HostLinkName(l.w.Name), "sh", "-c", line)
	return err
}

// judge waits until traffic flows and `status` agrees, or until `status` fails and names a change that it cannot
// repair.
func (l *laptop) judge(t *testing.T) (took time.Duration, flows bool) {
	t.Helper()
	var causes, names []string
	for _, c := range l.active {
		names = append(names, c.name)
		if c.cause != "" {
			causes = append(causes, c.cause)
		}
	}
	cause := regexp.MustCompile(strings.Join(causes, "|"))
	for began := time.Now(); ; time.Sleep(200 * time.Millisecond) {
		took = time.Since(began)
		broken := l.traffic.try(t.Context())
		status := l.w.Verb("status", "-v")
		switch {
		case broken == nil && status.Code() == 0:
			return took, true
		case len(causes) > 0 && status.Code() == 1 && cause.MatchString(status.Stdout):
			return took, broken == nil
		case took > repairTime:
			t.Log(netnstest.Dump(t, l.w.Host))
			t.Fatalf("after %v with %q:\ntraffic: %v\nstatus ends with %d:\n%s", took, names, broken, status.Code(),
				status.Output())
		}
	}
}

// unequal matches what differs between any two hosts: the numbers and hardware addresses of links, and of rules without
// a priority.
var unequal = regexp.MustCompile(`(?m)^\d+:\s|@if\d+|link/ether \S+|link-netns\S* \S+`)

func comparableDump(t *testing.T, ns netns.NS) string {
	return unequal.ReplaceAllString(netnstest.Dump(t, ns), "")
}
