package kube

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"minato/internal/source"
	"minato/internal/sys/wake"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/clientcmd"
	"sigs.k8s.io/yaml"
)

// APIServerHosts returns the "host:port" addresses at which kube-proxy and kubeadm reach the API. These usually stay
// the same when the API servers get new IPs. Missing or invalid configuration files are skipped. If the error is not
// nil, the result may be incomplete.
func APIServerHosts(ctx context.Context, client kubernetes.Interface) ([]string, error) {
	hosts := map[string]bool{}
	addHost := func(serverURL, defaultPort string) {
		if u, err := url.Parse(serverURL); err == nil && u.Hostname() != "" {
			hosts[net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), defaultPort))] = true
		}
	}

	var lastErr error
	for _, name := range []string{"kube-proxy", "kubeadm-config"} {
		files, err := readSystemConfigMap(ctx, client, name)
		if err != nil && !apierrors.IsNotFound(err) {
			lastErr = err
		}

		for key, text := range files {
			// kubeadm stores the address as controlPlaneEndpoint, and kube-proxy in a kubeconfig file.
			if key == "ClusterConfiguration" {
				var kubeadm struct {
					ControlPlaneEndpoint string `json:"controlPlaneEndpoint"`
				}
				if err := yaml.Unmarshal([]byte(text), &kubeadm); err == nil {
					addHost("https://"+kubeadm.ControlPlaneEndpoint, "6443")
				}
			}

			config, err := clientcmd.Load([]byte(text))
			if err == nil && strings.HasPrefix(key, "kubeconfig") {
				for _, cluster := range config.Clusters {
					addHost(cluster.Server, "443")
				}
			}
		}
	}
	return slices.Sorted(maps.Keys(hosts)), lastErr
}

// APIAddrResolver resolves APIServerHosts and passes the IPs to a Builder. With keepalived or kube-vip, the API's IP is
// often inside an address pool, and must not be allocated to a Service by accident.
type APIAddrResolver struct {
	Client     kubernetes.Interface
	Builder    *source.Builder
	ExtraHosts []string // additional "host:port" addresses from the administrator
	Log        *slog.Logger
	// FirstLookupTimeout limits the DNS lookups at startup. Agents use a short timeout, because their resolver may be
	// behind a Service that is not programmed yet.
	FirstLookupTimeout time.Duration

	addrsByHost       map[string][]netip.Addr // an entry is kept if a later lookup fails
	lastRefreshFailed bool
}

// LongLookupTimeout is a DNS lookup timeout that leaves the resolver enough time to try its other servers.
const LongLookupTimeout = 30 * time.Second

// Run is like the package's Run function, but also keeps the API's addresses up to date. It resolves them before it
// starts to watch, so that they are known before any Service is allocated an address.
func (a *APIAddrResolver) Run(ctx context.Context, opts WatchOptions) error {
	if err := a.resolveAtStartup(ctx); err != nil {
		return nil // ctx was canceled
	}

	var wg sync.WaitGroup
	defer wg.Wait()

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	wg.Go(func() { a.refreshPeriodically(ctx) })
	return Run(ctx, a.Client, a.Builder, opts)
}

// resolveAtStartup calls refreshAddrs until it succeeds, is denied access, or has failed five times. While the API is
// unreachable, it retries without limit, because the watches could not start either. It returns an error only if ctx is
// canceled.
func (a *APIAddrResolver) resolveAtStartup(ctx context.Context) error {
	const maxFailures = 5

	var failures int
	for failures < maxFailures {
		err := a.refreshAddrs(ctx, a.FirstLookupTimeout)
		if err == nil || apierrors.IsForbidden(err) || apierrors.IsUnauthorized(err) {
			return nil
		}
		if _, unreachable := errors.AsType[*url.Error](err); !unreachable {
			failures++
		}

		if err := wake.Sleep(ctx, time.Second); err != nil {
			return err
		}
	}
	return nil
}

// refreshPeriodically refreshes the addresses until ctx is canceled. If the refresh at startup failed, it begins with a
// short delay and backs off exponentially.
func (a *APIAddrResolver) refreshPeriodically(ctx context.Context) {
	const refreshInterval = 10 * time.Minute

	delay := 5 * time.Second
	for {
		if !a.lastRefreshFailed {
			delay = refreshInterval
		}
		if err := wake.Sleep(ctx, delay); err != nil {
			return
		}

		_ = a.refreshAddrs(ctx, LongLookupTimeout) // a failure is recorded in lastRefreshFailed
		delay = min(2*delay, refreshInterval)
	}
}

// refreshAddrs reads and resolves the API's host names, and updates the Builder. It returns errors from the API, but
// only logs DNS errors.
func (a *APIAddrResolver) refreshAddrs(ctx context.Context, lookupTimeout time.Duration) error {
	hostPorts, apiErr := APIServerHosts(MarkRequestsOptional(ctx), a.Client)
	a.lastRefreshFailed = apiErr != nil

	addrsByHost := map[string][]netip.Addr{}
	if apiErr != nil { // hostPorts may be incomplete, so keep the known hosts
		maps.Copy(addrsByHost, a.addrsByHost)
	}

	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()

	for _, hostPort := range slices.Concat(hostPorts, a.ExtraHosts) {
		host, _, _ := net.SplitHostPort(hostPort)
		addrs, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
		if err != nil {
			addrs = a.addrsByHost[host]
			a.lastRefreshFailed = true
			a.Log.Warn("cannot resolve a name of the API; make sure that no pool has its address", "error", err)
		}
		addrsByHost[host] = addrs
	}
	a.addrsByHost = addrsByHost

	var apiAddrs []netip.Addr
	for _, addrs := range addrsByHost {
		for _, addr := range addrs {
			apiAddrs = append(apiAddrs, addr.Unmap())
		}
	}
	slices.SortFunc(apiAddrs, netip.Addr.Compare)

	a.Builder.Update(func(b *source.Batch) { b.APIAddrs = slices.Compact(apiAddrs) })
	return apiErr
}
