package instance

import (
	"bytes"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"minato/internal/model"
)

func temp(t *testing.T) Instance {
	t.Helper()
	dir := t.TempDir()
	i := Instance{Name: "t", StateDir: filepath.Join(dir, "state"), RunDir: filepath.Join(dir, "run")}
	if err := i.MakeDirs(); err != nil {
		t.Fatal(err)
	}
	return i
}

func complete(t *testing.T, c Config, n int) Config {
	t.Helper()
	c, err := c.Complete(n)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func TestDefaultsAreThoseOfTheDocumentation(t *testing.T) {
	dual, err := ParseFamilies("dual")
	if err != nil {
		t.Fatal(err)
	}
	c := complete(t, Config{Families: dual}, DefaultNodes)
	if len(c.Nodes) != 3 || c.Nodes[2].Name != "node3" {
		t.Errorf("nodes %v", c.Nodes)
	}
	for _, want := range []struct {
		got  any
		text string
	}{
		{c.Nodes[0].Addrs, "[172.30.0.11 fd00:172:30::11]"},
		{c.Nodes[2].Addrs, "[172.30.0.13 fd00:172:30::13]"},
		{c.HostAddrs(), "[172.30.0.1 fd00:172:30::1]"},
		{c.NodePodCIDRs(0), "[10.244.1.0/24 fd00:10:244:1::/64]"},
		{c.NodePodCIDRs(2), "[10.244.3.0/24 fd00:10:244:3::/64]"},
		{c.DNSAddrs(), "[10.96.0.10 fd00:10:96::a]"},
	} {
		if got := fmt.Sprint(want.got); got != want.text {
			t.Errorf("got %s, want %s", got, want.text)
		}
	}
}

func TestAnInstanceIsOfIPv4UnlessAskedOtherwise(t *testing.T) {
	if c := complete(t, Config{}, 1); len(c.Families) != 1 || c.HasIPv6() ||
		c.Nodes[0].Addrs[0].String() != "172.30.0.11" {
		t.Errorf("%+v", c)
	}
}

func TestLoadBalancersHaveTheSameLastOctetsWhereTheyFit(t *testing.T) {
	for network, want := range map[string]string{
		"172.30.0.0/24":    "172.30.0.200-172.30.0.250",
		"192.168.3.0/24":   "192.168.3.200-192.168.3.250",
		"172.31.0.0/16":    "172.31.0.200-172.31.0.250",
		"192.168.3.128/25": "192.168.3.224-192.168.3.254",
		"fd00:172:30::/64": "fd00:172:30::200-fd00:172:30::250",
		"fd00::/116":       "fd00::200-fd00::250",
		"192.168.3.16/28":  "192.168.3.28-192.168.3.30",
	} {
		p := netip.MustParsePrefix(network)
		first, last := Family{IPv6: p.Addr().Is6(), NodeCIDR: p}.LoadBalancerRange()
		if got := first.String() + "-" + last.String(); got != want {
			t.Errorf("%s: %s, want %s", network, got, want)
		}
	}
}

func TestRangesGoToTheirFamily(t *testing.T) {
	for name, tt := range map[string]struct {
		family, given, want string
	}{
		"one of each":             {"dual", "fd01::/64 10.1.0.0/24", "[10.1.0.0/24 fd01::/64]"},
		"the other keeps its own": {"dual", "fd01::/64", "[172.30.0.0/24 fd01::/64]"},
		"two of one": {"dual", "10.1.0.0/24 10.2.0.0/24",
			"--node-cidr 10.2.0.0/24 is the second range of its IP family"},
		"none of it": {"ipv4", "fd01::/64",
			"--node-cidr fd01::/64 is of an IP family that the instance does not have"},
	} {
		t.Run(name, func(t *testing.T) {
			families, err := ParseFamilies(tt.family)
			if err != nil {
				t.Fatal(err)
			}
			var given []netip.Prefix
			for _, text := range strings.Fields(tt.given) {
				given = append(given, netip.MustParsePrefix(text))
			}
			err = SetRanges(families, "node-cidr", given, func(f *Family) *netip.Prefix { return &f.NodeCIDR })
			got := fmt.Sprint(err)
			if err == nil {
				got = fmt.Sprint(complete(t, Config{Families: families}, 1).NodeCIDRs())
			}
			if !strings.HasPrefix(got, tt.want) {
				t.Errorf("got %s, want %s", got, tt.want)
			}
		})
	}
}

func addrs(texts ...string) (all []netip.Addr) {
	for _, text := range texts {
		all = append(all, netip.MustParseAddr(text))
	}
	return all
}

func TestNodesWithoutAddressGetTheNextFreeOne(t *testing.T) {
	c := complete(t, Config{Nodes: []Node{{Name: "a", Addrs: addrs("172.30.0.11")}, {Name: "b"}, {Name: "c"}}}, 0)
	if c.Nodes[1].Addrs[0].String() != "172.30.0.12" || c.Nodes[2].Addrs[0].String() != "172.30.0.13" {
		t.Errorf("nodes %v", c.Nodes)
	}
}

func TestTheSmallestServiceRangesHaveAnAddressForDNS(t *testing.T) {
	for cidr, want := range map[string]string{
		"10.96.0.0/28": "10.96.0.10", "10.96.0.8/29": "10.96.0.14", "fd00::/124": "fd00::a", "fd00::/125": "fd00::6",
	} {
		p := netip.MustParsePrefix(cidr)
		c := complete(t, Config{Families: []Family{{IPv6: p.Addr().Is6(), ServiceCIDR: p}}}, 1)
		if got := c.DNSAddrs()[0].String(); got != want {
			t.Errorf("DNS has %s in %s, want %s", got, cidr, want)
		}
	}
}

func TestBadConfigurationsSayWhatToDo(t *testing.T) {
	prefix := netip.MustParsePrefix
	for name, tt := range map[string]struct {
		c    Config
		n    int
		want string
	}{
		"no node": {Config{}, 0, "--nodes 1"},
		"ranges overlap": {Config{Families: []Family{{PodCIDR: prefix("10.96.0.0/16")}}}, 1,
			"choose ranges that do not overlap"},
		"too small":            {Config{Families: []Family{{PodCIDR: prefix("10.1.0.0/25")}}}, 1, "an IPv4 range of /24"},
		"no room for the pods": {Config{Families: []Family{{PodCIDR: prefix("10.1.0.0/23")}}}, 3, "larger range"},
		"address outside":      {Config{Nodes: []Node{{Name: "a", Addrs: addrs("192.168.0.1")}}}, 0, "is not in --node-cidr"},
		"address of the host":  {Config{Nodes: []Node{{Name: "a", Addrs: addrs("172.30.0.1")}}}, 0, "belongs to the host"},
		"two of one family": {Config{Nodes: []Node{{Name: "a", Addrs: addrs("172.30.0.11", "172.30.0.12")}}}, 0,
			"one address of each IP family"},
		"too small for IPv6": {Config{Families: []Family{{IPv6: true, PodCIDR: prefix("fd00::/80")}}}, 1,
			"an IPv6 range of /64"},
		"too few ClusterIPs": {Config{Families: []Family{{ServiceCIDR: prefix("10.96.0.0/30")}}}, 1,
			"--service-cidr 10.96.0.0/30 does not fit; it has to be an IPv4 range of /29 or larger"},
		"two of one name":   {Config{Nodes: []Node{{Name: "a"}, {Name: "a"}}}, 0, "two nodes are named a"},
		"bad name":          {Config{Nodes: []Node{{Name: "A_b"}}}, 0, "invalid node name"},
		"the bridge's name": {Config{Nodes: []Node{{Name: "lan"}}}, 0, "invalid node name"},
	} {
		t.Run(name, func(t *testing.T) {
			if _, err := tt.c.Complete(tt.n); err == nil || !strings.Contains(err.Error(), tt.want) {
				t.Errorf("got %v, want something with %q", err, tt.want)
			}
		})
	}
}

func TestNodesMayBeNamedByTheirAddress(t *testing.T) {
	c := Config{Families: []Family{{NodeCIDR: netip.MustParsePrefix("192.168.0.0/24")}},
		Nodes: []Node{{Name: "192.168.0.11", Addrs: addrs("192.168.0.11")}}}
	complete(t, c, 0)
}

func TestNamesOfInstances(t *testing.T) {
	for name, ok := range map[string]bool{"minato": true, "a-1": true, "": false, "A": false, "a/b": false, "-a": false,
		strings.Repeat("a", 33): false} {
		if _, err := New(name, ""); (err == nil) != ok {
			t.Errorf("New(%q): %v", name, err)
		}
	}
}

func TestConfigurationSurvives(t *testing.T) {
	i := temp(t)
	if _, ok, err := i.LoadConfig(); ok || err != nil {
		t.Fatalf("a new instance has a configuration (%v)", err)
	}
	want := complete(t, Config{UpstreamDNS: []netip.AddrPort{netip.MustParseAddrPort("192.0.2.53:53")}}, 2)
	if err := i.SaveConfig(want); err != nil {
		t.Fatal(err)
	}
	got, ok, err := i.LoadConfig()
	if err != nil || !ok || got.ChangedImmutableFlag(want) != "" || got.UpstreamDNS[0].String() != "192.0.2.53:53" {
		t.Errorf("got %+v, %v, %v", got, ok, err)
	}
}

func TestStateOfANewerProgramIsRefused(t *testing.T) {
	i := Instance{Name: "x", StateDir: t.TempDir()}
	newer := fmt.Sprintf(`{"version": %d, "somethingNew": true}`, StateVersion+1)
	if err := os.WriteFile(i.statePath(configFile), []byte(newer), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, _, err := i.LoadConfig(); !errors.Is(err, ErrStateTooNew) ||
		!strings.HasSuffix(err.Error(), "use a newer minato") {
		t.Error(err)
	}
}

func TestAStateThatMayNotBeReadNeedsRoot(t *testing.T) {
	i := Instance{Name: "x", StateDir: t.TempDir()}
	if err := os.WriteFile(i.statePath(configFile), nil, 0); err != nil {
		t.Fatal(err)
	}
	if os.Geteuid() == 0 { // root may read every file, so this thread opens files as another user
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		if err := unix.Setfsuid(65534); err != nil {
			t.Fatal(err)
		}
		defer func() { _ = unix.Setfsuid(0) }()
	}
	if _, _, err := i.LoadConfig(); err == nil || !strings.HasSuffix(err.Error(), "run the command as root") {
		t.Error(err)
	}
}

func TestChangedNamesTheFlag(t *testing.T) {
	a, b := complete(t, Config{}, 1), complete(t, Config{}, 2)
	if got := a.ChangedImmutableFlag(b); got != "--nodes/--node" {
		t.Errorf("got %q", got)
	}
	b = a
	b.Families = []Family{b.Families[0]}
	b.Families[0].ServiceCIDR = netip.MustParsePrefix("10.112.0.0/12")
	if got := a.ChangedImmutableFlag(b); got != "--service-cidr" {
		t.Errorf("got %q", got)
	}
}

func TestTheLockIsForOne(t *testing.T) {
	i := temp(t)
	unlock, err := i.Lock()
	if err != nil {
		t.Fatal(err)
	}
	if _, err := i.Lock(); !errors.Is(err, ErrAlreadyRunning) {
		t.Errorf("second lock: %v, want ErrRunning", err)
	}
	if pid, err := i.LockHolder(); err != nil || pid != os.Getpid() {
		t.Errorf("holder %d, %v", pid, err)
	}
	unlock()
	unlock, err = i.Lock()
	if err != nil {
		t.Fatalf("after unlock: %v", err)
	}
	unlock()
}

func TestOneContainerAtATimeHasAStateFolder(t *testing.T) {
	a := Instance{Name: "t", StateDir: filepath.Join(t.TempDir(), "volume/t"), RunDir: t.TempDir()}
	b := a
	b.RunDir = t.TempDir()
	for name, take := range map[string]func(Instance) (func(), error){"Lock": Instance.Lock,
		"Reserve": Instance.ReserveStateDir} {
		if err := errors.Join(a.MakeDirs(), b.MakeDirs()); err != nil {
			t.Fatal(err)
		}
		release, err := take(a)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := take(b); err == nil || !strings.Contains(err.Error(), "another container") {
			t.Errorf("%s twice: %v", name, err)
		}
		release()
		if release, err = take(b); err != nil {
			t.Fatalf("%s after its release: %v", name, err)
		}
		release()
	}
}

func TestOtherUsersCannotHoldTheLock(t *testing.T) {
	i := temp(t)
	if err := os.WriteFile(i.runPath(lockFile), nil, 0o644); err != nil { // as created by earlier versions
		t.Fatal(err)
	}
	unlock, err := i.Lock()
	if err != nil {
		t.Fatal(err)
	}
	defer unlock()
	info, err := os.Stat(i.runPath(lockFile))
	if err != nil {
		t.Fatal(err)
	}
	if info.Mode().Perm() != 0o600 {
		t.Errorf("the lock has mode %v, want 0600", info.Mode().Perm())
	}
}

func TestAForeignFolderIsNeitherUsedNorRemoved(t *testing.T) {
	i := Instance{Name: "t", StateDir: t.TempDir(), RunDir: t.TempDir()}
	if err := os.WriteFile(filepath.Join(i.StateDir, "thesis.tex"), []byte("x"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := i.MakeDirs(); err == nil || !strings.Contains(err.Error(), "thesis.tex") {
		t.Errorf("MakeDirs: %v", err)
	}
	if err := i.RemoveStateDir(); err == nil {
		t.Error("removed a folder that is no instance's")
	}
}

func TestAnInstanceThatRunsKeepsItsStateFolder(t *testing.T) {
	i := temp(t)
	linked, mistyped := i, i
	linked.StateDir, mistyped.StateDir = i.StateDir+"-link", i.StateDir+"x"
	unlock, err := i.Lock()
	podsRun := func(string) bool { return true }
	if err := errors.Join(err, os.Symlink(i.StateDir, linked.StateDir), linked.CheckStateDir(podsRun)); err != nil {
		t.Fatal(err)
	}
	if got := i.preferRecordedPath(linked.StateDir); got != i.StateDir {
		t.Errorf("a link to the folder becomes %s", got)
	}
	if err := linked.MakeDirs(); err != nil {
		t.Errorf("through a link: %v", err)
	}
	if err := mistyped.MakeDirs(); !errors.Is(err, ErrAlreadyRunning) {
		t.Errorf("while it runs: %v", err)
	}
	unlock()
	if err := mistyped.MakeDirs(); err != nil {
		t.Errorf("after its end: %v", err)
	}
}

func TestRemoveTakesAnInstanceAwayAtAnyPointOfItsLife(t *testing.T) {
	i := temp(t)
	for range 2 {
		if err := i.RemoveStateDir(); err != nil {
			t.Fatal(err)
		}
	}
	if err := i.MakeDirs(); err != nil {
		t.Fatal(err)
	}
	if err := i.SaveConfig(Config{}); err != nil {
		t.Fatal(err)
	}
	if err := i.RemoveStateDir(); err != nil {
		t.Error(err)
	}
	if _, err := os.Stat(i.StateDir); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the folder is still there: %v", err)
	}
}

func TestTheHeartbeatKeyIsMadeOnceAndSecret(t *testing.T) {
	i := temp(t)
	key, err := i.HeartbeatKey()
	if err != nil || len(key) != 32 {
		t.Fatalf("a state without a key gives %d bytes, %v", len(key), err)
	}
	if again, err := i.HeartbeatKey(); err != nil || !bytes.Equal(key, again) {
		t.Errorf("another key after a restart (%v)", err)
	}
	file := filepath.Join(i.StateDir, "heartbeat.key")
	if fi, err := os.Stat(file); err != nil || fi.Mode().Perm() != 0o600 {
		t.Errorf("the file is %v, %v", fi, err)
	}
	if err := os.Truncate(file, 5); err != nil {
		t.Fatal(err)
	}
	if mended, err := i.HeartbeatKey(); err != nil || len(mended) != 32 || bytes.Equal(mended[:5], key[:5]) {
		t.Errorf("a damaged key gives %d bytes, %v; want a new key", len(mended), err)
	}
}

// home returns the configuration of an instance whose only node is this machine.
func home(t *testing.T, lbRange string) Config {
	t.Helper()
	c := complete(t, Config{
		HostIsNode: true, Nodes: []Node{{Name: "raspi001", Addrs: []netip.Addr{netip.MustParseAddr("192.168.3.1")}}},
		Families: []Family{{NodeCIDR: netip.MustParsePrefix("192.168.3.0/29")}},
	}, 1)
	r, err := model.ParseRange(lbRange)
	if err != nil {
		t.Fatal(err)
	}
	c.LoadBalancerRanges = []model.AddrRange{r}
	return c
}

func TestTheRangeOfLoadBalancersIsChecked(t *testing.T) {
	router := []netip.Addr{netip.MustParseAddr("192.168.3.6")}
	for lbRange, want := range map[string]string{
		"192.168.3.2-192.168.3.5": "",
		"192.168.3.4":             "",
		"192.168.3.4-192.168.3.9": "is not in the network of the nodes, 192.168.3.0/29",
		"192.168.3.1-192.168.3.5": "contains 192.168.3.1, the address of node raspi001",
		"192.168.3.2-192.168.3.6": "contains 192.168.3.6, the address of the router",
		"2001:db8::1-2001:db8::2": "is not in the network of the nodes",
	} {
		err := home(t, lbRange).CheckLoadBalancerRanges(router)
		if got := fmt.Sprint(err); (want == "") != (err == nil) || !strings.Contains(got, want) {
			t.Errorf("%s: %s, want %q", lbRange, got, want)
		}
	}
}

func TestAHostNodeMayGetAnotherAddress(t *testing.T) {
	before, after := home(t, "192.168.3.4"), home(t, "192.168.3.4")
	after.Nodes[0].Addrs = []netip.Addr{netip.MustParseAddr("10.0.0.7")}
	after.Families[0].NodeCIDR = netip.MustParsePrefix("10.0.0.0/24")
	if flag := before.ChangedImmutableFlag(after); flag != "" {
		t.Errorf("refused for %s", flag)
	}
	after.Nodes[0].Name = "other"
	if flag := before.ChangedImmutableFlag(after); flag != "--nodes/--node" {
		t.Errorf("another name is refused for %q", flag)
	}
	i := temp(t)
	if err := i.SaveConfig(before); err != nil {
		t.Fatal(err)
	}
	if saved, _, err := i.LoadConfig(); err != nil ||
		fmt.Sprint(saved.LoadBalancerRanges) != fmt.Sprint(before.LoadBalancerRanges) {
		t.Errorf("saved %v (%v)", saved.LoadBalancerRanges, err)
	}
}

func TestWithHostTheLANIsNoClientOfTheClusterDNS(t *testing.T) {
	node, neighbour := netip.MustParseAddr("192.168.3.33"), netip.MustParseAddr("192.168.3.34")
	c := Config{Nodes: []Node{{Addrs: []netip.Addr{node}}}, Families: []Family{{
		NodeCIDR:    netip.MustParsePrefix("192.168.3.0/24"),
		PodCIDR:     netip.MustParsePrefix("10.244.0.0/16"),
		ServiceCIDR: netip.MustParsePrefix("10.96.0.0/12"),
	}}}
	isClient := func(addr netip.Addr) bool {
		return slices.ContainsFunc(c.DNSClients(), func(p netip.Prefix) bool { return p.Contains(addr) })
	}

	for _, c.HostIsNode = range []bool{false, true} {
		if !isClient(node) || !isClient(netip.MustParseAddr("10.244.1.2")) || isClient(neighbour) == c.HostIsNode {
			t.Errorf("with --host=%t, the clients are %v", c.HostIsNode, c.DNSClients())
		}
	}
}
