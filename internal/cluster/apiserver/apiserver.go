// Package apiserver runs the Kubernetes API of one machine: upstream's own REST registries, admission and authorization
// on a bare k8s.io/apiserver, with an etcd inside this process. docs/design/decisions/0001-embedded-api.md gives the
// reasons for this design. The package runs no controllers and no scheduler, and it creates no Nodes.
package apiserver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	apiextensions "k8s.io/apiextensions-apiserver/pkg/apiserver"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/cache"
	"k8s.io/kubernetes/pkg/serviceaccount"

	"minato/internal/cluster/apiserver/kubeversion"
	"minato/internal/cluster/apiserver/metrics"
	"minato/internal/cluster/apiserver/store"
	"minato/internal/sys/tunnel"
)

// Config configures the API. All fields before CertificateLifetime must be set.
type Config struct {
	// Dir is the state directory of the instance. It contains the directories etcd and pki.
	Dir string
	// Listeners are all served with TLS. The components of this process connect to the first one, so it must be reachable
	// locally. The Server closes the listeners, even if Start fails.
	Listeners []net.Listener
	// AdvertiseAddr is the endpoint of the Service default/kubernetes, at which pods and nodes reach the API.
	AdvertiseAddr netip.AddrPort
	// ServiceCIDRs are the ranges of ClusterIPs, one for each IP family. Services that ask for no family get an address
	// of the first range. The first address of that range belongs to the kubernetes Service.
	ServiceCIDRs []netip.Prefix
	// MachineAddrs are the addresses of host.minato.internal. They are published in an annotation of the kube-dns Service.
	MachineAddrs []netip.Addr
	// DNSAddrs are the ClusterIPs of kube-system/kube-dns, inside ServiceCIDRs.
	DNSAddrs []netip.Addr
	// ClusterDomain is the DNS zone of the cluster, without a final dot.
	ClusterDomain string
	// NodePortRange is the range for NodePort Services.
	NodePortRange PortRange
	// Dial connects to kubelets, pods and Services. It is called concurrently.
	Dial func(ctx context.Context, network, addr string) (net.Conn, error)
	Log  *slog.Logger
	// CertificateLifetime is how long new certificates last; zero means two years.
	CertificateLifetime time.Duration
	// EventTTL is how long an Event is kept; zero means an hour, as in upstream.
	EventTTL time.Duration
	// Notify shows the user a message if Start has recreated or re-signed the CA. The message is logged too.
	Notify func(text string)
	// Seed is optional, and can write objects directly to etcd before the API starts. Their keys have the form
	// prefix/GROUP/RESOURCE/NAME.
	Seed func(ctx context.Context, kv clientv3.KV, prefix string) error
	// NetworkPolicyWarning returns the warning for a client that writes a NetworkPolicy; empty if there is none.
	NetworkPolicyWarning func() string
	// ServiceDialer dials a Service for minato's services/connect subresource. If it is nil, that subresource is not
	// served.
	ServiceDialer tunnel.ServiceDialer
	// InstanceHandler serves the paths below controlsocket.APIPath, for accounts that RBAC allows.
	InstanceHandler http.Handler
}

// PortRange is a range of ports that includes First and Last.
type PortRange struct{ First, Last uint16 }

// ErrServiceCIDRChanged says that an instance was created with other ServiceCIDRs.
var ErrServiceCIDRChanged = errors.New("the ranges of ClusterIPs cannot be changed, only by deleting the instance")

// Server is a running API. Its methods are safe for concurrent use.
type Server struct {
	*Credentials
	*PodIndex
	cfg            Config
	store          *store.Store
	etcd           *clientv3.Client
	loopbackDialer *loopbackDialer
	client         kubernetes.Interface
	informers      informers.SharedInformerFactory
	crds           *apiextensions.CustomResourceDefinitions
	lazyCRDs       *lazyCRDs
	metricsScheme  *runtime.Scheme // the types of metrics.k8s.io
	rbacOutdated   bool            // the stored RBAC policy is from another minato release
	systemServices *systemServices
	nodePorts      *nodePortRegistry
	runAggregation func() // runs the controllers of aggregated APIs

	secretTokenGenerator serviceaccount.TokenGenerator

	cancel  context.CancelCauseFunc
	running sync.WaitGroup // the API and all goroutines that use it
	done    chan struct{}
	err     error // valid after done is closed
}

// Start opens the store, fills it at the first start, and serves the API. It returns as soon as the API accepts
// requests; WaitReady waits until everything is ready. When ctx ends or Stop is called, the API stops first and then
// the store. A second instance with the same Dir gets store.ErrLocked. A process can run only one API, because upstream
// keeps settings in global variables.
func Start(ctx context.Context, cfg Config) (*Server, error) {
	if len(cfg.Listeners) == 0 {
		return nil, errors.New("the API needs at least one listener")
	}

	cfg.EventTTL = cmp.Or(cfg.EventTTL, time.Hour)
	s := &Server{
		cfg:            cfg,
		metricsScheme:  metrics.NewScheme(),
		loopbackDialer: newLoopbackDialer(),
		done:           make(chan struct{}),
	}
	ctx, s.cancel = context.WithCancelCause(ctx)
	if err := s.start(ctx); err != nil {
		s.cancel(nil)
		s.loopbackDialer.cancel()
		for _, l := range cfg.Listeners {
			l.Close()
		}
		s.closeStore()
		return nil, err
	}
	return s, nil
}

func (s *Server) start(ctx context.Context) error {
	bridgeLogs(s.cfg.Log)
	interceptFatal(s.cancel)
	if err := kubeversion.Set(); err != nil {
		return err
	}
	if err := setFeatures(); err != nil {
		return err
	}

	var err error
	if s.Credentials, err = openCredentials(s.cfg); err != nil {
		return err
	}
	if s.store, err = startStore(ctx, s.cfg); err != nil {
		return err
	}

	s.etcd = s.store.NewClient()
	generic, err := s.buildServer(ctx)
	if err != nil {
		return err
	}

	serve := generic.PrepareRun().RunWithContext // PrepareRun registers more paths, so it must precede Serve
	// Upstream's server takes only one listener. The others get HTTP servers of their own with the same handler.
	for _, l := range s.cfg.Listeners[1:] {
		serving := *generic.SecureServingInfo
		serving.Listener = l
		stopped, _, err := serving.Serve(generic.Handler, shutdownTimeout, ctx.Done())
		if err != nil {
			return fmt.Errorf("serve the API at %s: %w", l.Addr(), err)
		}
		s.running.Go(func() { <-stopped })
	}

	s.run(ctx, serve)
	return nil
}

// run starts the goroutines of the server. The store is closed after all of them have ended.
func (s *Server) run(ctx context.Context, serve func(context.Context) error) {
	s.repairClusterIPs(ctx)
	s.repairNodePorts(ctx)

	// Start the informers that exist so far, so that they run as long as the API. If another component started them first,
	// they would stop when that component stops.
	s.informers.Start(ctx.Done())
	s.running.Go(func() {
		defer s.cancel(nil)
		defer s.loopbackDialer.cancel()
		if err := serve(ctx); err != nil {
			s.err = fmt.Errorf("run the API: %w", err)
		}
	})

	s.running.Go(s.runAggregation)
	s.running.Go(func() { s.runCertRenewal(ctx) })
	s.running.Go(func() { s.systemServices.run(ctx, s.informers.Core().V1().Services().Informer()) })
	// Shut down when the store fails or ctx ends. s.err is safe to change only after the other goroutines have ended.
	go func() {
		select {
		case <-s.store.Stopped():
			s.cancel(nil)
			s.running.Wait()
			if err := s.store.Err(); err != nil {
				s.err = err // any API error is only a consequence of this one
			} else {
				s.err = errors.Join(s.err, errors.New("the store stopped by itself"))
			}
		case <-ctx.Done():
			s.running.Wait()
			if err := context.Cause(ctx); errors.Is(err, errFatal) {
				s.err = err
			}
		}

		s.closeStore()
		close(s.done)
	}()
}

func (s *Server) closeStore() {
	if s.store == nil {
		return
	}
	s.etcd.Close()
	s.store.Stop()
}

// Informers returns the shared informers of this process, which have all permissions. Components add their own
// informers and call Start again. The informers stop with the server.
func (s *Server) Informers() informers.SharedInformerFactory { return s.informers }

// CRDInformer returns the informer of CustomResourceDefinitions. It has synced once the API is ready.
func (s *Server) CRDInformer() cache.SharedInformer {
	return s.crds.Informers.Apiextensions().V1().CustomResourceDefinitions().Informer()
}

// DumpObjects returns a consistent snapshot of everything in the store.
func (s *Server) DumpObjects(ctx context.Context) iter.Seq2[store.Object, error] {
	return s.store.Dump(ctx)
}

// LastWriteRevision returns the resource version of the last write to a resource, or 0 if there was none since Start.
// It supports only the core group and groups with a dot in their name, such as discovery.k8s.io.
func (s *Server) LastWriteRevision(group, resource string) uint64 {
	folder := resourcePrefix(schema.GroupResource{Group: group, Resource: resource})
	return uint64(s.store.LastWriteRevision(keyPrefix + "/" + folder))
}

// Stop stops the API, then the store, and waits for both.
func (s *Server) Stop() error {
	s.cancel(nil)
	return s.Wait()
}

// Wait blocks until the API and the store have stopped. It returns nil if Stop or the context stopped them.
func (s *Server) Wait() error {
	<-s.done
	return s.err
}

// shutdownTimeout limits how long a stopping API waits for unfinished requests.
const shutdownTimeout = 3 * time.Second
