//go:build linux

package node

import (
	"context"
	"net/http"
	"net/netip"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"minato/internal/dns"
	"minato/internal/sys/netns"
)

func TestTheDNSAddressAnswersTheProbesOfCoreDNS(t *testing.T) {
	cfg := config(t)
	d, err := NewDNS(DNSConfig{Node: cfg.Node, Sockets: cfg.Sockets, Log: cfg.Log,
		StateFile: filepath.Join(t.TempDir(), "names"),
		Zone: dns.Zone{Domain: "cluster.local",
			NameserverAddrs: []netip.Addr{netip.MustParseAddr("10.96.0.10"), netip.MustParseAddr("fd00:10:96::a")}}})
	if err != nil {
		t.Fatal(err)
	}
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	start := func(_ string, f func(context.Context) error) { running.Go(func() { _ = f(t.Context()) }) }
	d.Start(start, start)
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true,
		DialContext: netns.FromPath(cfg.Node.Netns).DialContext}}
	for url, want := range map[string]int{
		"http://10.96.0.10:8080/health": http.StatusOK, "http://[fd00:10:96::a]:8080/health": http.StatusOK,
		"http://10.96.0.10:8181/ready": http.StatusServiceUnavailable, // no names are known
	} {
		r, err := client.Get(url)
		for deadline := time.Now().Add(time.Minute); err != nil; r, err = client.Get(url) { // until it listens
			if time.Now().After(deadline) {
				t.Fatal(err)
			}
			time.Sleep(10 * time.Millisecond)
		}
		if r.Body.Close(); r.StatusCode != want {
			t.Errorf("%s: %s, want %d", url, r.Status, want)
		}
	}
}
