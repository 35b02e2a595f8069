//go:build linux

// Package grpcguide follows docs/guides/grpc.md on any cluster, for tests in the directories directly below test.
//
// The gRPC servers and clients run in the test's process, with their sockets in the network namespaces of idle pods.
package grpcguide

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	health "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"

	"minato/internal/sys/netns"
	"minato/test/kit/poll"
	"minato/test/kit/world"
)

const (
	// Image is that of all pods.
	Image = "busybox"
	// Plain is the name of the backends' own Service.
	Plain = "orders.shop"
	// Balanced is the alias of the Gateway.
	Balanced = "orders-grpc.shop"
	// EmptyLabel keeps servers and clients off a node.
	EmptyLabel = "example.com/empty"

	port  = 50051
	calls = 200
)

// Workloads are the objects that the guide expects to exist: a server and a client on each node without EmptyLabel.
const Workloads = `
{apiVersion: v1, kind: Namespace, metadata: {name: shop}}
---
{apiVersion: v1, kind: Namespace, metadata: {name: frontend}}
---
{apiVersion: v1, kind: Service, metadata: {name: orders, namespace: shop},
 spec: {selector: {app: orders}, ports: [{port: 50051}]}}
---
{apiVersion: apps/v1, kind: DaemonSet, metadata: {name: orders, namespace: shop},
 spec: {selector: {matchLabels: {app: orders}}, template: {metadata: {labels: {app: orders}}, spec: ` + idle + `}}}
---
{apiVersion: apps/v1, kind: DaemonSet, metadata: {name: client, namespace: frontend},
 spec: {selector: {matchLabels: {app: client}}, template: {metadata: {labels: {app: client}}, spec: ` + idle + `}}}
`

const idle = `{terminationGracePeriodSeconds: 0, tolerations: [{operator: Exists}], containers: [{name: idle,
 image: ` + Image + `, imagePullPolicy: IfNotPresent, command: [sleep, "3600"], ports: [{containerPort: 50051}]}],
 affinity: {nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [
  {matchExpressions: [{key: ` + EmptyLabel + `, operator: DoesNotExist}]}]}}}}`

// Guide has the YAML blocks of the page.
type Guide struct{ Gateway, Alias, IngressPolicy, EgressPolicy string }

// Read reads the page.
func Read(t *testing.T) Guide {
	t.Helper()
	text, err := os.ReadFile("../../../docs/guides/grpc.md")
	blocks := regexp.MustCompile("(?s)```yaml\n(.*?)```").FindAllStringSubmatch(string(text), -1)
	if err != nil || len(blocks) != 4 {
		t.Fatalf("the guide has %d YAML blocks, want 4: %v", len(blocks), err)
	}
	return Guide{blocks[0][1], blocks[1][1], blocks[2][1], blocks[3][1]}
}

// File writes manifests into one file, and returns its path.
func File(t *testing.T, manifests ...string) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "grpc.yaml")
	if err := os.WriteFile(file, []byte("---\n"+strings.Join(manifests, "\n---\n")), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

// Cluster has at least two nodes.
type Cluster struct {
	Kubectl func(t testing.TB, args ...string) string
	File    func(t *testing.T, manifests ...string) string // writes where Kubectl can read
	Network func(Pod) netns.NS
}

// Pod is a running pod.
type Pod struct{ Namespace, Name, Addr string }

// Follow applies the guide without its policies, and checks from every node that only the Gateway spreads the calls.
func (c Cluster) Follow(t *testing.T) (clients []Client) {
	t.Helper()
	guide := Read(t)
	c.Kubectl(t, "apply", "-f", c.File(t, Workloads, guide.Gateway, guide.Alias))
	servers := c.pods(t, "shop", "orders")
	for _, p := range servers {
		serve(t, c.Network(p), p.Name)
	}
	c.Kubectl(t, "-n", "shop", "wait", "--for=condition=Programmed", "gateway/grpc", "--timeout=1m")
	dns := c.Kubectl(t, "-n", "kube-system", "get", "service", "kube-dns", "-o", "jsonpath={.spec.clusterIP}")
	for _, p := range c.pods(t, "frontend", "client") {
		client := Client{p, c.Network(p), world.At(strings.TrimSpace(dns), 53)}
		client.expectSpread(t, Plain, 1)
		client.expectSpread(t, Balanced, len(servers))
		clients = append(clients, client)
	}
	return clients
}

func (c Cluster) pods(t *testing.T, namespace, app string) (all []Pod) {
	t.Helper()
	c.Kubectl(t, "-n", namespace, "rollout", "status", "daemonset/"+app, "--timeout=2m")
	for item := range strings.FieldsSeq(c.Kubectl(t, "-n", namespace, "get", "pods", "-l", "app="+app, "-o",
		`jsonpath={range .items[*]}{.metadata.name}={.status.podIP} {end}`)) {
		name, addr, _ := strings.Cut(item, "=")
		all = append(all, Pod{namespace, name, addr})
	}
	if len(all) < 2 {
		t.Fatalf("DaemonSet %s has the pods %v, want at least two", app, all)
	}
	return all
}

type server struct {
	health.UnimplementedHealthServer
	pod string
}

// Check puts an Answer into the response's metadata.
func (s server) Check(ctx context.Context, _ *health.HealthCheckRequest) (*health.HealthCheckResponse, error) {
	from, _ := peer.FromContext(ctx)
	return &health.HealthCheckResponse{}, grpc.SetHeader(ctx, metadata.Pairs("pod", s.pod,
		"source", from.Addr.(*net.TCPAddr).IP.String(),
		"forwarded-for", strings.Join(metadata.ValueFromIncomingContext(ctx, "x-forwarded-for"), ",")))
}

func serve(t *testing.T, network netns.NS, pod string) {
	t.Helper()
	l, err := network.Listen(t.Context(), "tcp", world.At("", port))
	if err != nil {
		t.Fatal(err)
	}
	s := grpc.NewServer()
	health.RegisterHealthServer(s, server{pod: pod})
	go s.Serve(l)
	t.Cleanup(s.Stop)
}

// Answer says which pod got a call, and what it saw of the client.
type Answer struct{ Pod, Source, ForwardedFor string }

// Client calls from a pod.
type Client struct {
	Pod
	network netns.NS
	dns     string
}

// Channel is a gRPC channel that is meant to keep one connection.
type Channel struct {
	*grpc.ClientConn
	dials atomic.Int32
}

// Open returns a channel, which connects at its first call. host is SERVICE.NAMESPACE, with or without .svc.
func (c Client) Open(host string) (*Channel, error) {
	channel := new(Channel)
	conn, err := grpc.NewClient("passthrough:///"+world.At(host, port),
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
			channel.dials.Add(1)
			return c.dial(ctx, host)
		}))
	channel.ClientConn = conn
	return channel, err
}

// Call makes one call. It fails if the channel had to reconnect.
func (c *Channel) Call(ctx context.Context, timeout time.Duration) (Answer, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	var header metadata.MD
	if _, err := health.NewHealthClient(c).Check(ctx, &health.HealthCheckRequest{}, grpc.Header(&header)); err != nil {
		return Answer{}, err
	}
	if dials := c.dials.Load(); dials != 1 {
		return Answer{}, fmt.Errorf("the client has made %d connections", dials)
	}

	get := func(key string) string { return strings.Join(header[key], ",") }
	return Answer{get("pod"), get("source"), get("forwarded-for")}, nil
}

// Call makes n calls over one new channel, and counts the answers.
func (c Client) Call(ctx context.Context, host string, n int) (map[Answer]int, error) {
	channel, err := c.Open(host)
	if err != nil {
		return nil, err
	}
	defer channel.Close()

	answers := map[Answer]int{}
	for range n {
		answer, err := channel.Call(ctx, 2*time.Second)
		if err != nil {
			return nil, err
		}
		answers[answer]++
	}
	return answers, nil
}

// dial completes the name itself, because the test's process does not have the pod's search path.
func (c Client) dial(ctx context.Context, host string) (net.Conn, error) {
	resolver := net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
		return c.network.DialContext(ctx, network, c.dns)
	}}
	addrs, err := resolver.LookupHost(ctx, strings.TrimSuffix(host, ".svc")+".svc.cluster.local.")
	if err != nil {
		return nil, err
	}
	return c.network.DialContext(ctx, "tcp", world.At(addrs[0], port))
}

// expectSpread waits until the calls reach a number of pods, and each gets at least half of its share.
func (c Client) expectSpread(t *testing.T, host string, pods int) {
	t.Helper()
	poll.OK(t, func() error {
		answers, err := c.Call(t.Context(), host, calls)
		if err != nil {
			return fmt.Errorf("call %s from %s: %w", host, c.Name, err)
		}
		for _, n := range answers {
			if len(answers) != pods || n < calls/pods/2 {
				return fmt.Errorf("%s calls %s: got %+v, want %d pods with similar shares", c.Name, host, answers, pods)
			}
		}
		t.Logf("%s calls %s: %+v", c.Addr, host, answers)
		return nil
	})
}
