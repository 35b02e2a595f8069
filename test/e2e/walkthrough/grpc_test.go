//go:build linux

package walkthrough

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	grpcstatus "google.golang.org/grpc/status"

	"minato/internal/sys/netns"
	"minato/test/kit/grpcguide"
	"minato/test/kit/poll"
	"minato/test/kit/testenv"
	"minato/test/kit/world"
)

// These policies allow the clients to reach the backends directly, which is not enough for a Gateway.
const (
	grpcFromClients = `{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: in, namespace: shop},
 spec: {podSelector: {}, ingress: [{from: [{namespaceSelector: {}, podSelector: {matchLabels: {app: client}}}]}]}}`
	grpcToPort = `{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: out, namespace: frontend},
 spec: {podSelector: {}, policyTypes: [Egress], egress: [{ports: [{port: 53, protocol: UDP}, {port: 50051}]}]}}`
)

func TestAnInternalGatewayBalancesGRPCCalls(t *testing.T) {
	t.Parallel()
	w := world.Start(t, world.Config{Images: []string{grpcguide.Image}, Up: []string{"--nodes", "2"}})
	clients := grpcguide.Cluster{Kubectl: w.Kubectl, File: grpcguide.File,
		Network: func(p grpcguide.Pod) netns.NS { return w.PodNetns(t, p.Namespace, p.Name) }}.Follow(t)
	expect := func(host string, want codes.Code) {
		t.Helper()
		poll.OKWithin(t, netTime, func() error {
			for _, c := range clients {
				if _, err := c.Call(t.Context(), host, 4); grpcstatus.Code(err) != want {
					return fmt.Errorf("%s calls %s: got %v, want %s", c.Name, host, err, want)
				}
			}
			return nil
		})
	}
	expect(grpcguide.Balanced+".svc", codes.Unimplemented)

	const url = "http://" + grpcguide.Balanced + ":50051/grpc.health.v1.Health/Check"
	guide := grpcguide.Read(t)
	for _, source := range [][]string{{"--name", w.Name, "--state-dir", w.StateDir}, {"--kubeconfig", w.Kubeconfig()},
		{"-f", grpcguide.File(t, grpcguide.Workloads, guide.Gateway, guide.Alias)}} {
		explain := func(args ...string) string {
			return w.OnLAN(append(append([]string{w.Minato, "explain"}, source...), args...)...).Output()
		}
		wantText(t, explain("-v", "-n", "frontend", url), "delivered: the Gateway forwards to ", "(GRPCRoute shop/orders")
		wantText(t, explain("-v", "grpcroute/shop/orders", "--from", "lan"), "is a ClusterIP", "block-external-access")
		wantText(t, explain("--all", "-n", "shop"), "0 broken, 0 warnings")
	}

	target := w.Kubectl(t, "-n", "shop", "get", "service", "-l", "gateway.networking.k8s.io/gateway-name=grpc", "-o",
		"jsonpath={.items[0].spec.ports[0].targetPort}")
	curl := []string{"curl", "-sS", "-m", "10", "--noproxy", "*",
		"http://" + world.At(world.Default().Node(1), strings.TrimSpace(target))}
	if node, lan := w.OnNode("node2", curl...), w.OnLAN(curl...); node.Err != nil || lan.Err == nil {
		t.Errorf("only a node may reach the target port; it gets %q, and the LAN gets %q", node.Output(), lan.Output())
	}

	for _, policies := range [][2]string{{grpcToPort, guide.EgressPolicy}, {grpcFromClients, guide.IngressPolicy}} {
		w.Kubectl(t, "apply", "-f", grpcguide.File(t, policies[0]))
		expect(grpcguide.Balanced, codes.DeadlineExceeded)
		expect(grpcguide.Plain, codes.OK)
		w.Kubectl(t, "apply", "-f", grpcguide.File(t, policies[1]))
		expect(grpcguide.Balanced, codes.OK)
	}
	wantText(t, mustVerb(t, w, "explain", "--all", "-A"), "0 broken, 0 warnings")
}

func TestGRPCChannelsSurviveTheDeathOfAnUninvolvedNode(t *testing.T) {
	testenv.SkipIfShort(t)
	w := world.Start(t, world.Config{Images: []string{grpcguide.Image}, Up: []string{"--nodes", "3"}})
	w.Kubectl(t, "label", "node", "node3", grpcguide.EmptyLabel+"=true")
	clients := grpcguide.Cluster{Kubectl: w.Kubectl, File: grpcguide.File,
		Network: func(p grpcguide.Pod) netns.NS { return w.PodNetns(t, p.Namespace, p.Name) }}.Follow(t)

	front := func(kind, path string) string {
		return w.Kubectl(t, "-n", "shop", "get", kind, "-l", "gateway.networking.k8s.io/gateway-name=grpc", "-o",
			"jsonpath={.items[*]"+path+"}")
	}
	// Even a short drain timeout must not reset these channels.
	w.Kubectl(t, "-n", "shop", "patch", "gateway/grpc", "--type=merge", "-p",
		`{"spec": {"infrastructure": {"annotations": {"minato.io/drain-timeout": "5s"}}}}`)
	w.Kubectl(t, "-n", "shop", "wait", "service", "-l", "gateway.networking.k8s.io/gateway-name=grpc", "--timeout=1m",
		`--for=jsonpath={.metadata.annotations.minato\.io/drain-timeout}=5s`)
	wantText(t, front("endpointslice", ".endpoints[*].nodeName"), "node1", "node2", "node3")

	var channels []*grpcguide.Channel
	for _, client := range clients {
		for range 18 {
			channel, err := client.Open(grpcguide.Balanced)
			if err != nil {
				t.Fatal(err)
			}
			defer channel.Close()
			channels = append(channels, channel)
		}
	}
	callAll := func(when string) {
		t.Helper()
		for i, channel := range channels {
			if _, err := channel.Call(t.Context(), time.Minute); err != nil {
				t.Fatalf("%s, channel %d of %d fails: %v", when, i+1, len(channels), err)
			}
		}
	}
	callAll("while all nodes run")

	mustVerb(t, w, "node", "kill", "node3")
	callAll("after the death of node3")

	w.Kubectl(t, "wait", "node/node3", "--for=condition=Ready=Unknown", "--timeout=2m")
	callAll("once node3 is NotReady")
}
