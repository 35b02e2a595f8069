//go:build linux

package agent_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"

	"minato/internal/model"
	"minato/internal/sys/controlsocket"
	"minato/internal/sys/netns"
)

// expectReports lets a machine on the LAN fail at the DNS pod and at the Ingress pod. Both failures must appear in
// flows, but not at the pods' open ports.
func (c *installation) expectReports(lan netns.NS) {
	t := c.t
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true, DialContext: lan.DialContext}}
	get := func(machine, port int, path string) (status int, body string) {
		t.Helper()
		r, err := client.Get(fmt.Sprintf("http://%s:%d%s", lanAddr(machine), port, path))
		if err != nil {
			t.Fatal(err)
		}
		defer r.Body.Close()

		text, err := io.ReadAll(r.Body)
		if err != nil {
			t.Fatal(err)
		}
		return r.StatusCode, string(text)
	}
	get(ingressPod, 10080, "/")

	// A name with a final dot is reported after three lookups.
	resolver := net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
		return c.nodes[1].node.DialContext(ctx, network, lanAddr(dnsPod)+":53")
	}}
	for range 3 {
		_, err := resolver.LookupIP(t.Context(), "ip4", "wbe.default.svc.cluster.local.")
		if dnsErr, ok := errors.AsType[*net.DNSError](err); !ok || !dnsErr.IsNotFound {
			t.Fatalf("look up a missing Service: %v", err)
		}
	}

	c.expect("flows -v --l7", 0, "^- - no route 1 request ", "!not watched",
		"^"+lanAddr(1)+" default/wbe unknown name .*did you mean default/web")
	c.expect("flows --l7 --node node2 -o json", 0, `"node":"node2","reporter":"minato-system/ingress-1"`, "!wbe")

	for machine, ports := range map[int][]int{
		dnsPod:     {model.HealthPort, model.DNSMetricsPort},
		ingressPod: {model.HealthPort, model.MetricsPort},
		1:          {model.HealthPort},
	} {
		for _, port := range ports {
			if status, _ := get(machine, port, controlsocket.ObservedPath); status != http.StatusNotFound {
				t.Errorf("%s:%d answers a request for the report with %d", lanAddr(machine), port, status)
			}
		}
	}
	if status, metrics := get(dnsPod, model.DNSMetricsPort, "/metrics"); status != 200 || strings.Contains(metrics, "wbe") {
		t.Errorf("the metrics have the status %d, and must not contain the name:\n%s", status, metrics)
	}
}
