package node

import (
	"context"
	"log/slog"
	"net"
	"net/netip"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"minato/internal/apply"
	"minato/internal/apply/status"
	"minato/internal/dataplane/conntrack"
	"minato/internal/model"
	"minato/internal/proxy"
	"minato/internal/proxy/spool"
	"minato/internal/route"
	"minato/internal/sys/connlimit"
	"minato/internal/sys/handover"
)

// Config configures a Node. Node, Source, Board, Sockets and Log are required. A nil component is disabled.
type Config struct {
	Node    model.Node // needs Name and Netns; the API's Node replaces the other fields
	Source  apply.Source
	Board   *status.Board
	Sockets *handover.Set // the listening sockets that pass from one process to the next
	Log     *slog.Logger
	// RecordWarning records an Event about a Service. It must not block, and may be nil.
	RecordWarning func(service model.ServiceName, reason, text string)

	// ExcludedServices are served by the node itself, such as DNS. The dataplane has no rules for them.
	ExcludedServices map[model.ServiceName]bool

	Collectors   []prometheus.Collector // additional metrics
	MetricsAddrs []netip.Addr           // where to serve /metrics; nil: the node's addresses and loopback
	// HealthOnAllAddrs serves /healthz and /livez at every address of the machine, as kube-proxy does, instead of only at
	// Node.Addrs. It requires MetricsAddrs.
	HealthOnAllAddrs bool
	HealthPort       uint16 // 0: model.HealthPort
	// CheckReady is an additional check for /readyz. It may be nil.
	CheckReady func() error

	KeepDeadConnections bool // do not close connections because of a node failure

	Dataplane    *DataplaneConfig
	DNS          *DNS
	LoadBalancer *LoadBalancerConfig
	Ingress      *IngressConfig
}

// DataplaneConfig configures the nftables dataplane.
type DataplaneConfig struct {
	// BeforeProgram is called with each snapshot before it is programmed, and may call SetServiceCIDRs. It may be nil.
	BeforeProgram func(*model.Snapshot)
	Conntrack     *conntrack.Limits // if nil, only the default conntrack timeouts are set

	ServiceCIDRs       []netip.Prefix // traffic to an unused IP in these is dropped, to an unused port refused
	IPv4Only           bool
	MaxAffinityClients int  // per IP family; 0: kernel.DefaultMaxAffinityClients
	LocalhostNodePorts bool // NodePorts also answer at 127.0.0.1 and ::1
	// KubeProxySettings holds kube-proxy's settings if minato runs next to a CNI plugin. It is nil in `minato up`.
	KubeProxySettings *model.KubeProxySettings
}

// LoadBalancerConfig configures how LoadBalancer IPs are announced, on the LAN and by BGP.
type LoadBalancerConfig struct {
	SingleNode bool // there are no other nodes, so addresses never move
	// record Events about IPs outside the subnets of all interfaces
	WarnOffSubnet       bool
	ForwardsAfterExit   bool                                // the node keeps forwarding after this process exits
	IsNodeMAC           func(net.HardwareAddr) bool         // reports whether a MAC belongs to another node
	AcquireBGPResetLock func(context.Context) (done func()) // waits until no other node resets its BGP sessions
	// MayHaveFailedOver reports whether other nodes may have taken over this node's addresses. SetSupportsDSR tells them
	// whether this node supports direct server return. CorrectElection is lan.Config.Correct. All are nil without
	// heartbeats.
	CorrectElection   func(netip.Addr, model.Correction)
	MayHaveFailedOver func() bool
	SetSupportsDSR    func(bool)
	// OnSessionChange records an Event about a BGP session. It must not block, and may be nil.
	OnSessionChange func(peer model.ConfigObject, s status.BGPSession)
}

// IngressConfig configures the HTTP proxy.
type IngressConfig struct {
	route.Settings
	ClusterDomain          string
	Nameservers            []netip.AddrPort // for names outside the cluster; empty: those in resolv.conf
	DefaultCertificateFile string           // for hosts without a certificate; see proxy.LoadOrCreateCertificate
	SharedNetns            bool             // other processes in the namespace may hold ports 80 and 443
	ProxyServicePorts      route.Ports      // the target ports of the proxy's own Service; may be zero
	OnListenChange         func()           // called when the proxy starts or stops listening; must not block

	// The remaining fields are passed to proxy.Config.
	GracePeriod      time.Duration
	Pod              *proxy.PodConfig
	Spool            *spool.Store
	ConnectionBudget *connlimit.Budget
	OnBackendFailure func(model.BackendFailure)
	Dial             func(ctx context.Context, network, address string) (net.Conn, error)
}

// BaseMemory is the memory, in bytes, that an agent or a pod needs in a small cluster. The rest of the container's
// memory limit is available for proxied requests.
const BaseMemory = 64 << 20
