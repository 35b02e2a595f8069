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

// deadConnTimeout is the silence that ends a connection to the API. Go's defaults take minutes.
const deadConnTimeout = 15 * time.Second

var keepAlive = net.KeepAliveConfig{Enable: true, Idle: deadConnTimeout / 3, Interval: deadConnTimeout / 3, Count: 2}

// APIServers connects an agent to the API servers of its cluster. Its methods may be called from any goroutine.
//
// As a pod, an agent learns only the ClusterIP of the API, which leads nowhere before there is a proxy, and that proxy
// may be the agent itself. So an agent connects to the servers themselves, whose addresses it was given or has
// remembered.
type APIServers struct {
	// OnConnect is called with each address before a connection to it is opened. It may be nil.
	OnConnect func(netip.AddrPort)
	// ExtraServers is asked before each connection for more servers, and for names that lead to one. It may be nil.
	ExtraServers func() (servers, names []string)
	// Log is told when the API cannot be used, and why. It may be nil.
	Log *slog.Logger
	// Errors are those of all clients.
	Errors APIErrors

	mu           sync.Mutex
	knownServers []string
	lastDialed   string // the address of the newest connection
}

// SetKnown replaces the known servers. Each is a host and a port.
func (s *APIServers) SetKnown(servers []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.knownServers = slices.Clone(servers)
}

// dialCandidates returns the known servers in random order, so that the agents of a cluster spread over them. The names
// are the last resort, because a load balancer behind them may depend on the agents.
func (s *APIServers) dialCandidates() (servers, names []string) {
	if s.ExtraServers != nil {
		servers, names = s.ExtraServers()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	servers = slices.Compact(slices.Sorted(slices.Values(slices.Concat(servers, s.knownServers))))
	rand.Shuffle(len(servers), func(i, j int) { servers[i], servers[j] = servers[j], servers[i] })
	return servers, names
}

// NewClient returns a Client for a kubeconfig file. It connects to the server that the file names, and to another known
// one if that fails. Without a file, the client has the service account of its pod, and prefers the known servers.
func (s *APIServers) NewClient(kubeconfig string) (kubernetes.Interface, error) {
	var cfg *rest.Config
	var err error
	if kubeconfig == "" {
		cfg, err = rest.InClusterConfig()
	} else {
		cfg, err = clientcmd.BuildConfigFromFlags("", kubeconfig)
	}

	if err != nil {
		return nil, fmt.Errorf("read how to reach the API: %w", err)
	}
	if kubeconfig == "" { // the known servers take the place of the dialed address, so that must not be a proxy's
		cfg.Proxy = http.ProxyURL(nil)
	}

	cfg.QPS = -1 // no limit, because a watcher sends few requests
	cfg.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
		servers, names := s.dialCandidates()
		if kubeconfig == "" {
			return s.dialFirst(ctx, network, slices.Concat(servers, []string{address}, names))
		}
		return s.dialFirst(ctx, network, slices.Concat([]string{address}, servers, names))
	}

	cfg.Wrap(func(next http.RoundTripper) http.RoundTripper { return recordingTransport{next, &s.Errors} })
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

// dialFirst connects to the first address that answers.
func (s *APIServers) dialFirst(ctx context.Context, network string, addresses []string) (net.Conn, error) {
	dialer := net.Dialer{
		Timeout:         5 * time.Second,
		KeepAliveConfig: keepAlive,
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
