//go:build linux

package cluster

import (
	"flag"
	"fmt"
	"testing"
	"time"
)

var proxyStall = flag.Duration("proxy-stall", 950*time.Millisecond,
	"how long kube-proxy is stopped after every 50 ms in TestDNSSwitchBehindABusyKubeProxy")

// A starved kube-proxy is slow to delete the conntrack entries that lead to CoreDNS. A query that reuses the port of such
// an entry may be lost, but its repetition must be answered.
func TestDNSSwitchBehindABusyKubeProxy(t *testing.T) {
	c := newOperated(t, 2)
	c.installChart(t, "--values="+c.write(t, "values.yaml", "{agent: {components: []}, ingress: {enabled: false}}"),
		"--wait")

	starve := fmt.Sprintf(`proxy=$(pgrep -f '^/usr/local/bin/kube-proxy ')
		while kill -STOP $proxy; do sleep %g; kill -CONT $proxy; sleep 0.05; done`, proxyStall.Seconds())
	for _, n := range c.Nodes {
		n.Run(t, "pgrep", "-f", "^/usr/local/bin/kube-proxy ")
		n.Start(t, "sh", "-c", starve)
	}

	c.expectNoLostName(t, func() {
		time.Sleep(30 * time.Second) // conntrack fills up
		c.minato(t, "migrate", "cluster", "--switch=dns")
		time.Sleep(30 * time.Second) // the entries expire
	})
}
