// Package apiservertest starts the embedded API for tests, on a loopback port, and creates Nodes without kubelets. It
// runs no controllers; tests can run them with the server's informers.
package apiservertest

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"testing"
	"time"

	coordinationv1 "k8s.io/api/coordination/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"

	"minato/internal/cluster/apiserver"
	"minato/internal/model/netpol"
	"minato/test/kit/poll"
)

// Timeout is how long a test waits for any condition. It is long enough for a loaded machine.
const Timeout = 60 * time.Second

// Config returns a configuration for an API in dir, on a free loopback port. The API can connect to kubelets and pods
// only on this machine's loopback.
func Config(t testing.TB, dir string) apiserver.Config {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}

	return apiserver.Config{
		Dir:                  dir,
		Listeners:            []net.Listener{listener},
		AdvertiseAddr:        netip.MustParseAddrPort("172.30.0.1:6443"),
		ServiceCIDRs:         []netip.Prefix{netip.MustParsePrefix("10.96.0.0/12")},
		DNSAddrs:             []netip.Addr{netip.MustParseAddr("10.96.0.10")},
		ClusterDomain:        "cluster.local",
		NodePortRange:        apiserver.PortRange{First: 30000, Last: 32767},
		NetworkPolicyWarning: netpol.Off.Warning,
		Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
			if host, _, _ := net.SplitHostPort(addr); !net.ParseIP(host).IsLoopback() {
				return nil, fmt.Errorf("a test would leave the machine to %s", addr)
			}
			return new(net.Dialer).DialContext(ctx, network, addr)
		},
		Log: slog.New(slog.NewTextHandler(t.Output(), nil)),
	}
}

// Start runs an API in dir and waits until it is ready. The API stops when the test ends.
func Start(t testing.TB, dir string) *apiserver.Server {
	t.Helper()
	return StartWithConfig(t, Config(t, dir))
}

// StartWithConfig is like Start, with the given configuration.
func StartWithConfig(t testing.TB, cfg apiserver.Config) *apiserver.Server {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), Timeout)
	defer cancel()

	s, err := apiserver.Start(context.WithoutCancel(ctx), cfg)
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() {
		if err := s.Stop(); err != nil {
			t.Errorf("the API ended with: %v", err)
		}
	})

	if err := s.WaitReady(ctx); err != nil {
		t.Fatal(err)
	}
	return s
}

// Client returns a client with all permissions.
func Client(t testing.TB, s *apiserver.Server) kubernetes.Interface {
	t.Helper()
	return ClientForConfig(t, s.PrivilegedConfig())
}

// ClientForConfig returns a client with the given configuration.
func ClientForConfig(t testing.TB, cfg *rest.Config) kubernetes.Interface {
	t.Helper()
	c, err := kubernetes.NewForConfig(cfg)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// Eventually calls condition until it returns "". After Timeout it fails the test with the last result.
func Eventually(t testing.TB, condition func(ctx context.Context) string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), Timeout)
	defer cancel()

	poll.OKWithin(t, Timeout, func() error {
		if missing := condition(ctx); missing != "" {
			return errors.New(missing)
		}
		return nil
	})
}

// RegisterNode registers a ready Node as its kubelet would, and waits until the controllers have removed its taints. It
// renews the Node's Lease until stop is called or the test ends.
func RegisterNode(t testing.TB, s *apiserver.Server, name string) (stop func()) {
	t.Helper()
	cfg, err := s.NodeConfig(name)
	if err != nil {
		t.Fatal(err)
	}

	client := ClientForConfig(t, cfg)
	ctx, cancel := context.WithCancel(context.Background())
	node := &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: name, Labels: map[string]string{corev1.LabelHostname: name}}}
	if _, err = client.CoreV1().Nodes().Create(ctx, node, metav1.CreateOptions{}); err != nil {
		t.Fatal(err)
	}

	room := corev1.ResourceList{
		"cpu":    resource.MustParse("4"),
		"memory": resource.MustParse("8Gi"),
		"pods":   resource.MustParse("110"),
	}

	status, err := json.Marshal(corev1.Node{Status: corev1.NodeStatus{
		Allocatable: room,
		Capacity:    room,
		Addresses:   []corev1.NodeAddress{{Type: corev1.NodeInternalIP, Address: "127.0.0.1"}},
		Conditions: []corev1.NodeCondition{{
			Type:               corev1.NodeReady,
			Status:             corev1.ConditionTrue,
			LastHeartbeatTime:  metav1.Now(),
			LastTransitionTime: metav1.Now(),
		}},
	}})
	if err != nil {
		t.Fatal(err)
	}

	if _, err := client.CoreV1().Nodes().PatchStatus(ctx, name, status); err != nil {
		t.Fatal(err)
	}

	renewLease(t, ctx, client, name)
	done := make(chan struct{})
	go func() {
		defer close(done)
		for ctx.Err() == nil {
			select {
			case <-ctx.Done():
			case <-time.After(time.Second):
				renewLease(t, ctx, client, name)
			}
		}
	}()

	stop = func() {
		cancel()
		<-done
	}
	t.Cleanup(stop)
	Eventually(t, func(ctx context.Context) string {
		node, err := client.CoreV1().Nodes().Get(ctx, name, metav1.GetOptions{})
		if err != nil || len(node.Spec.Taints) > 0 {
			return fmt.Sprintf("%s has the taints %v, error %v", name, node.Spec.Taints, err)
		}
		return ""
	})
	return stop
}

// renewLease renews the Lease that is the Node's heartbeat.
func renewLease(t testing.TB, ctx context.Context, client kubernetes.Interface, name string) {
	leases := client.CoordinationV1().Leases(corev1.NamespaceNodeLease)
	now := metav1.NewMicroTime(time.Now())
	lease, err := leases.Get(ctx, name, metav1.GetOptions{})
	if err != nil {
		lease = &coordinationv1.Lease{
			ObjectMeta: metav1.ObjectMeta{Name: name},
			Spec:       coordinationv1.LeaseSpec{HolderIdentity: &name, RenewTime: &now},
		}
		_, err = leases.Create(ctx, lease, metav1.CreateOptions{})
	} else {
		lease.Spec.RenewTime = &now
		_, err = leases.Update(ctx, lease, metav1.UpdateOptions{})
	}

	if err != nil && ctx.Err() == nil {
		t.Errorf("renewing the Lease of %s: %v", name, err)
	}
}
