//go:build linux

package walkthrough

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
	"minato/test/kit/world"
)

const streamManifests = `---
{apiVersion: v1, kind: ConfigMap, metadata: {name: tcp}, data: {"22": "default/mock:ssh"}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: udp}, data: {"53": "default/mock:53"}}
---
apiVersion: v1
kind: Service
metadata: {name: mock}
spec: {ports: [{name: ssh, port: 22}, {name: dns, port: 53, protocol: UDP}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: mock, labels: {kubernetes.io/service-name: mock}}
addressType: %s
ports: [{name: ssh, port: 2222}, {name: dns, port: 5354, protocol: UDP}]
endpoints: [{addresses: ["%s"]}]
`

func TestAClassWithoutIngressesServesItsTCPAndUDPPorts(t *testing.T) {
	t.Parallel()
	w := world.Start(t, world.Config{Up: []string{"--nodes", "2", "--take-over-class", "nginx",
		"--take-over-flag=--tcp-services-configmap=default/tcp", "--take-over-flag=--udp-services-configmap=default/udp"}})
	node := strings.TrimSpace(w.Kubectl(t, "get", "node", "node1", "-o", "jsonpath={.status.addresses[0].address}"))
	netnstest.ServeTCP(t, w.NodeNetns("node1"), "mock", world.At(node, 2222))
	netnstest.ServeUDP(t, w.NodeNetns("node1"), "mock", world.At(node, 5354))
	file, family := filepath.Join(t.TempDir(), "streams.yaml"), map[bool]string{false: "IPv4", true: "IPv6"}
	if err := os.WriteFile(file, fmt.Appendf(nil, streamManifests, family[world.OverIPv6()], node), 0o644); err != nil {
		t.Fatal(err)
	}
	w.Kubectl(t, "apply", "-f", file)
	var address string
	poll.OKWithin(t, netTime, func() error {
		address = strings.TrimSpace(w.Kubectl(t, "get", "service", "-n", "kube-system", "minato-ingress",
			"--ignore-not-found", "-o", "jsonpath={.status.loadBalancer.ingress[0].ip}"))
		if address == "" {
			return fmt.Errorf("the class has no address")
		}
		return nil
	})
	answers := func() error {
		for protocol, port := range map[string]int{"tcp": 22, "udp": 53} {
			script := fmt.Sprintf("exec 3<>/dev/%s/%s/%d && echo >&3 && dd bs=512 count=1 <&3", protocol, address, port)
			if r := w.OnLAN("timeout", "3", "bash", "-c", script); !strings.HasPrefix(r.Stdout, "mock") {
				return fmt.Errorf("port %d/%s: %v %s", port, protocol, r.Err, r.Output())
			}
		}
		return nil
	}
	poll.OKWithin(t, netTime, answers)
	for want, args := range map[string][]string{
		"stream 53/udp of class nginx -> default/mock:53":    {"show", "routes", "-v"},
		"forwards 22/tcp of class nginx -> default/mock:ssh": {"explain", "-v", world.At(address, 22), "--from", "lan"},
	} {
		if got := w.Verb(args...).Output(); !strings.Contains(got, want) {
			t.Errorf("minato %v lacks %q:\n%s", args, want, got)
		}
	}
	if r := w.Verb("up", "--replace", "--detach"); r.Err != nil {
		t.Fatalf("%v\n%s", r.Err, r.Output())
	}
	if err := answers(); err != nil {
		t.Errorf("after an upgrade: %v", err)
	}
}
