//go:build linux

package kubelet

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"path/filepath"
	"time"

	"k8s.io/client-go/kubernetes"
	corelisters "k8s.io/client-go/listers/core/v1"
	"k8s.io/client-go/tools/cache"
	internalapi "k8s.io/cri-api/pkg/apis"

	"minato/internal/cluster/localpv"
	"minato/internal/sys/netns"
)

// Config configures the kubelet of a node. All fields without "optional" are required.
type Config struct {
	NodeName  string
	Addresses []netip.Addr // the node's addresses, primary first; at most one per IP family
	Netns     netns.NS     // the node's network namespace; the zero value is the host's
	// Listen, optional, creates the listener for the kubelet's HTTPS server. The default listens in Netns.
	Listen   func(ctx context.Context, address string) (net.Listener, error)
	PodCIDRs []string // optional: set on the Node object if it has no pod CIDRs yet
	Labels   map[string]string

	Client         kubernetes.Interface
	Services       corelisters.ServiceLister // lists the Services of all namespaces
	ServicesSynced func() bool

	// ConfigMaps and Secrets, optional, let volumes be updated as soon as one of these objects changes. Without them an
	// update takes up to 30 seconds.
	ConfigMaps, Secrets cache.SharedIndexInformer

	Runtime internalapi.RuntimeService
	Images  internalapi.ImageManagerService
	// Registries, optional, are the runtime's settings for mirrors and private CAs.
	Registries Registries
	// WatchExits, optional, calls exited with the ID of each container that exits (see containerd.Daemon). It returns when
	// its connection to the runtime breaks. If WatchExits is nil, polling notices an exit within a second.
	WatchExits func(ctx context.Context, exited func(id string)) error

	// WaitPodWithdrawn, optional, blocks until no node sends new connections to a terminating pod. It returns at once for
	// a pod that no Service selects, and returns an error if ctx is done first.
	WaitPodWithdrawn func(ctx context.Context, namespace, name string) error
	// WaitDataplaneSynced, optional, blocks until every node has replaced the Service rules left by the previous minato
	// process with current ones. It is called at most once.
	WaitDataplaneSynced func(ctx context.Context) error

	ClusterDNS     []netip.Addr
	ClusterDomain  string
	HostResolvConf string // optional: /etc/resolv.conf by default
	// IsUnsafeSearchDomain, optional, selects the search domains of the host that pods must not inherit.
	IsUnsafeSearchDomain func(domain string) bool

	ServingCert func() *tls.Certificate // valid for the node's address and name
	ClientCA    *x509.CertPool          // verifies client certificates; members of system:masters have full access

	VolumeDir  localpv.Dir // holds persistent volumes; nodes may share it
	StateDir   string      // holds a directory of volumes and files for each pod; not shared with other nodes
	PodLogsDir string      // holds pod logs; not shared with other nodes
	// ManifestDir holds the manifests of static pods. It is created if missing. Optional: by default it is "manifests" in
	// StateDir.
	ManifestDir string
	// PullRecordsDir records who may use private images. Nodes that share a runtime must share it. Optional: by default it
	// is "pulls" in StateDir.
	PullRecordsDir string
	SeccompDir     string // optional: holds seccomp profiles of type Localhost; nodes may share it
	CgroupRoot     string // parent cgroup of all pods, such as "/minato-NAME"

	Evictor *Evictor // optional: without it, no pod is evicted for its disk usage

	// OnPodStartCheck, optional, is called every few seconds. It gets an error if the node cannot start any pod, and nil
	// otherwise.
	OnPodStartCheck func(error)
	// RuntimeDirs and RuntimeBinaries, optional, are the directories and binaries that the runtime needs to start any pod.
	RuntimeDirs, RuntimeBinaries []string

	LeaseInterval time.Duration // optional: 3 s by default; the node controller tolerates a few missed renewals
	Log           *slog.Logger
}

func (cfg *Config) validateAndSetDefaults() error {
	if cfg.NodeName == "" || len(cfg.Addresses) == 0 || cfg.Client == nil || cfg.Runtime == nil || cfg.Images == nil {
		return errors.New("name, address, API client and runtime are needed")
	}

	if cfg.Listen == nil {
		netns := cfg.Netns
		cfg.Listen = func(ctx context.Context, address string) (net.Listener, error) {
			return netns.Listen(ctx, "tcp", address)
		}
	}

	cfg.LeaseInterval = cmp.Or(cfg.LeaseInterval, 3*time.Second)
	cfg.ManifestDir = cmp.Or(cfg.ManifestDir, filepath.Join(cfg.StateDir, "manifests"))
	cfg.PullRecordsDir = cmp.Or(cfg.PullRecordsDir, filepath.Join(cfg.StateDir, "pulls"))
	cfg.HostResolvConf = cmp.Or(cfg.HostResolvConf, "/etc/resolv.conf")
	cfg.Log = cfg.Log.With("node", cfg.NodeName)
	return nil
}
