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

// APIServerHosts returns the hosts with ports by which kube-proxy and kubeadm reach the API. They usually stay when the
// API servers get other addresses. Files that are missing or broken have none. With an error, some may be missing.
func APIServerHosts(ctx context.Context, client kubernetes.Interface) (_ []string, failure error) {
	names := map[string]bool{}
	add := func(server, port string) {
		if u, err := url.Parse(server); err == nil && u.Hostname() != "" {
			names[net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), port))] = true
		}
	}

	for _, name := range []string{"kube-proxy", "kubeadm-config"} {
		files, err := readSystemConfigMap(ctx, client, name)
		if err != nil && !apierrors.IsNotFound(err) {
			failure = err
		}

		for key, text := range files {
			var kubeadm struct {
				ControlPlaneEndpoint string `json:"controlPlaneEndpoint"`
			}
			if key == "ClusterConfiguration" && yaml.Unmarshal([]byte(text), &kubeadm) == nil {
				add("https://"+kubeadm.ControlPlaneEndpoint, "6443")
			}
			if config, err := clientcmd.Load([]byte(text)); err == nil && strings.HasPrefix(key, "kubeconfig") {
				for _, cluster := range config.Clusters {
					add(cluster.Server, "443")
				}
			}
		}
	}
	return slices.Sorted(maps.Keys(names)), failure
}

// APIAddrResolver tells a Builder the addresses behind APINames. keepalived or kube-vip often has one inside a pool.
type APIAddrResolver struct {
	Client     kubernetes.Interface
	Builder    *source.Builder
	ExtraHosts []string // hosts with ports that the administrator has named
	Log        *slog.Logger
	// FirstLookupTimeout limits the wait for names at the start. It is short in an agent, whose resolver may be behind a
	// Service.
	FirstLookupTimeout time.Duration

	addrsByHost       map[string][]netip.Addr // by host; they stay if a look-up fails
	lastRefreshFailed bool
}

// LongLookupTimeout leaves a resolver the time to try its other servers.
const LongLookupTimeout = 30 * time.Second

// Run is the function Run, with addresses that are known before the first Service can get one.
func (a *APIAddrResolver) Run(ctx context.Context, kinds WatchOptions) error {
	for failures := 0; failures < 5; { // of an API that answers; without one, Run could not begin either
		err := a.refreshAddrs(ctx, a.FirstLookupTimeout)
		if err == nil || apierrors.IsForbidden(err) || apierrors.IsUnauthorized(err) {
			break
		} else if _, unreachable := errors.AsType[*url.Error](err); !unreachable {
			failures++
		}
		if wake.Sleep(ctx, time.Second) != nil {
			return nil
		}
	}

	var following sync.WaitGroup
	defer following.Wait()

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	following.Go(func() {
		const rarely = 10 * time.Minute
		for pause := 5 * time.Second; ; pause = min(2*pause, rarely) {
			if !a.lastRefreshFailed {
				pause = rarely
			}
			if wake.Sleep(ctx, pause) != nil {
				return
			}
			_ = a.refreshAddrs(ctx, LongLookupTimeout) // it sets failed
		}
	})
	return Run(ctx, a.Client, a.Builder, kinds)
}

// refreshAddrs returns only the errors of the API.
func (a *APIAddrResolver) refreshAddrs(ctx context.Context, lookupTimeout time.Duration) error {
	names, err := APIServerHosts(MarkOptional(ctx), a.Client)
	known := map[string][]netip.Addr{}
	a.lastRefreshFailed = err != nil
	if a.lastRefreshFailed {
		maps.Copy(known, a.addrsByHost)
	}

	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()

	for _, name := range slices.Concat(names, a.ExtraHosts) {
		host, _, _ := net.SplitHostPort(name)
		addrs, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
		known[host] = addrs
		if err != nil {
			known[host], a.lastRefreshFailed = a.addrsByHost[host], true
			a.Log.Warn("cannot resolve a name of the API; make sure that no pool has its address", "error", err)
		}
	}

	var all []netip.Addr
	for _, addrs := range known {
		for _, addr := range addrs {
			all = append(all, addr.Unmap())
		}
	}

	slices.SortFunc(all, netip.Addr.Compare)
	a.addrsByHost = known
	a.Builder.Update(func(b *source.Batch) { b.APIAddrs = slices.Compact(all) })
	return err
}
