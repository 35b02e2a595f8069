package kube

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"time"

	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
)

// deadConnTimeout is how long a connection to the API server may be unresponsive before it is closed. With Go's
// defaults, that takes minutes.
const deadConnTimeout = 15 * time.Second

var keepAlive = net.KeepAliveConfig{Enable: true, Idle: deadConnTimeout / 3, Interval: deadConnTimeout / 3, Count: 2}

// APIServers connects an agent to the API servers of its cluster. It is safe for concurrent use.
//
// An agent that runs as a pod is told only the ClusterIP of the API. That address does not work until a service proxy
// is running, and the proxy may be the agent itself. The agent therefore dials the servers directly, at addresses that
// it was given or has remembered.
type APIServers struct {
	// OnConnect is called with each address before a connection to it is opened. It may be nil.
	OnConnect func(netip.AddrPort)
	// ExtraServers is called before each connection. It returns more addresses of API servers, and DNS names of the API,
	// which are tried last. It may be nil.
	ExtraServers func() (servers, names []string)
	// Log receives a message when the API cannot be used. It may be nil.
	Log *slog.Logger
	// Errors tracks the failed requests of all clients from NewClient.
	Errors APIErrors

	mu           sync.Mutex
	knownServers []string
	lastDialed   string // the address of the latest connection attempt
}

// SetKnownServers replaces the known servers. Each has the form "host:port".
func (s *APIServers) SetKnownServers(servers []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.knownServers = slices.Clone(servers)
}

// dialCandidates returns the known API servers in random order, to spread the agents across them. DNS names are
// returned separately and should be tried last, because a name may point to a load balancer that the agents themselves
// provide.
func (s *APIServers) dialCandidates() (servers, names []string) {
	if s.ExtraServers != nil {
		servers, names = s.ExtraServers()
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	servers = slices.Concat(servers, s.knownServers)
	slices.Sort(servers)
	servers = slices.Compact(servers)
	rand.Shuffle(len(servers), func(i, j int) { servers[i], servers[j] = servers[j], servers[i] })
	return servers, names
}

// NewClient returns a client for a kubeconfig file. The client dials the server in that file first, and falls back to
// the known servers. If kubeconfig is empty, the client uses the pod's service account, and dials the known servers
// first.
func (s *APIServers) NewClient(kubeconfig string) (kubernetes.Interface, error) {
	inCluster := kubeconfig == ""

	var cfg *rest.Config
	var err error
	if inCluster {
		cfg, err = rest.InClusterConfig()
	} else {
		cfg, err = clientcmd.BuildConfigFromFlags("", kubeconfig)
	}
	if err != nil {
		return nil, fmt.Errorf("read how to reach the API: %w", err)
	}

	// Ignore HTTPS_PROXY in a pod. cfg.Dial below connects to the known API servers first, whatever address it is
	// given, so a connection meant for the proxy would end up at an API server.
	if inCluster {
		cfg.Proxy = http.ProxyURL(nil)
	}
	cfg.QPS = -1 // no rate limit, because a watcher sends few requests
	cfg.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
		servers, names := s.dialCandidates()
		if inCluster {
			return s.dialFirstReachable(ctx, network, slices.Concat(servers, []string{address}, names))
		}
		return s.dialFirstReachable(ctx, network, slices.Concat([]string{address}, servers, names))
	}

	cfg.Wrap(func(next http.RoundTripper) http.RoundTripper {
		return recordingTransport{next: next, apiErrors: &s.Errors}
	})
	if s.Log != nil {
		cfg.Wrap(func(next http.RoundTripper) http.RoundTripper {
			return newLoggingTransport(next, s.Log, s.lastDialedAddr)
		})
	}
	return NewClient(cfg)
}

func (s *APIServers) lastDialedAddr() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.lastDialed
}

// dialFirstReachable tries addresses in order, and returns the first connection that succeeds.
func (s *APIServers) dialFirstReachable(ctx context.Context, network string, addresses []string) (net.Conn, error) {
	dialer := net.Dialer{
		Timeout:         5 * time.Second,
		KeepAliveConfig: keepAlive,
		// Control runs after name resolution and before each connect, so OnConnect sees the actual IP address.
		Control: func(_, address string, c syscall.RawConn) error {
			if addrPort, err := netip.ParseAddrPort(address); err == nil && s.OnConnect != nil {
				s.OnConnect(addrPort)
			}
			return setTCPUserTimeout(c)
		},
	}

	var errs []error
	for _, address := range addresses {
		s.mu.Lock()
		s.lastDialed = address
		s.mu.Unlock()

		conn, err := dialer.DialContext(ctx, network, address)
		if err == nil {
			return conn, nil
		}
		errs = append(errs, err)
	}
	return nil, errors.Join(errs...)
}
