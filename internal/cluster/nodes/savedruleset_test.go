//go:build linux

package nodes

import (
	"fmt"
	"path/filepath"
	"slices"
	"testing"

	"minato/internal/sys/netns"
	"minato/test/kit/netnstest"
)

func TestASavedFirewallLoadsAndItsCopyOfTheTableDoesNothing(t *testing.T) {
	w := netnstest.New(t)
	c := dual(t, w, config(t, w, 1))
	left, right := netnstest.NewNamespace(t, "left"), netnstest.NewNamespace(t, "right")
	for i, ns := range []netns.NS{left, right} {
		gateway := fmt.Sprintf("192.168.%d.1", 70+i)
		netnstest.AddVethPair(t, w.Host, fmt.Sprint("lan", i), gateway+"/24", ns, "eth0", gateway+"0/24")
		netnstest.Run(t, ns, "ip", "route", "add", "default", "via", gateway)
	}
	routes := func() bool { return reaches(t, left, right, "192.168.71.10") }
	up(t, c)
	file := filepath.Join(t.TempDir(), "nftables.conf")
	run(t, w, "sh", "-c", "nft list ruleset >"+file)
	deleteNow(t, c)

	run(t, w, "nft", "--file", file)
	run(t, w, "sysctl", "net.ipv4.ip_forward=1")
	if !routes() {
		t.Error("the copy keeps the machine from becoming a router")
	}
	run(t, w, "sysctl", "net.ipv4.ip_forward=0")
	for _, c := range []Config{config(t, w, 1), c} { // beside the copy of another instance, and over its own
		if up(t, c); routes() {
			t.Errorf("instance %s opens the networks of the host to each other", c.Name)
		}
		if deleteNow(t, c); routes() {
			t.Errorf("instance %s has left forwarding on", c.Name)
		}
	}
}

func TestTheCommentsOfAllReleasesAreRead(t *testing.T) {
	want := []sysctlChange{{ipv4ForwardingSysctl, "0", "1"}, {"net/ipv4/conf/eth0.7/forwarding", "1", ""}}
	for _, comment := range []string{encodeSysctls(want),
		`[{"name":"net/ipv4/ip_forward","before":"0","ours":"1"},{"name":"net/ipv4/conf/eth0.7/forwarding","before":"1"}]`} {
		if got := decodeSysctls(comment); !slices.Equal(got, want) {
			t.Errorf("%s: got %v", comment, got)
		}
	}
}
