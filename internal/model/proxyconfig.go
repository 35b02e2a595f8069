package model

import (
	"net/netip"
	"regexp"
	"time"
)

// ProxyConfig holds the HTTP proxy's settings for a whole IngressClass or Gateway. They come either from the ConfigMap
// and flags of an ingress-nginx controller that minato replaces, or from the parameters of one of minato's own classes
// or Gateways. Settings for single routes are in RoutePolicy. A ProxyConfig is immutable.
type ProxyConfig struct {
	Class     string
	ConfigMap ObjectName // zero if the controller has no ConfigMap
	Flags     ControllerFlags

	Parameters *Parameters // nil if the settings come from ingress-nginx

	Placement      ClassPlacement
	ClientTimeouts ClientTimeouts
	// ShutdownTimeout is how long a proxy that is being replaced waits for requests; 0 selects its default.
	ShutdownTimeout time.Duration

	// ReferencedConfigMaps lists the further ConfigMaps that these settings refer to, such as tcp-services.
	ReferencedConfigMaps []ObjectName
	// DefaultCertificate is read from the Secret in Flags.DefaultCertificate. It is nil if that is unset or unusable.
	DefaultCertificate *Certificate

	TrustedProxies TrustedProxies
	Headers        ClassHeaders
	// RateLimitStatus and ConnLimitStatus are the HTTP statuses for requests that exceed the RateLimits of an Ingress.
	RateLimitStatus, ConnLimitStatus int

	AccessLog *AccessLog // nil disables the access log

	TLS ControllerTLS

	Snippets ControllerSnippets

	BlockedCIDRs   []netip.Prefix // clients in these ranges get status 403
	BlockedHeaders []HeaderDenyRule
	// FailClosedSettings lists the security settings that minato cannot enforce. If there are any, all requests get status
	// 503.
	FailClosedSettings []string
	// Rules whose path starts with one of NoAuthPrefixes skip authentication. Those that start with one of
	// NoRedirectPrefixes skip the HTTPS redirect.
	NoAuthPrefixes, NoRedirectPrefixes []string
	RedirectStatus                     int          // status of HTTPS redirects; 0 means 308
	Compression                        *Compression // nil disables compression

	Streams        []Stream // from tcp-services and udp-services, sorted by Stream.Compare
	StreamSettings StreamSettings

	AccessControlKeys []string // ConfigMap keys that restrict access
	ClientIPKeys      []string // ConfigMap keys that let a proxy in front of minato report the client's IP
	IgnoredKeys       []string // ConfigMap keys that only tune nginx, or that ingress-nginx does not know
	Findings          Findings // warnings for the administrator about keys and flags that do not work as written
}

// ControllerFlags holds the ingress-nginx command-line flags that minato honors.
type ControllerFlags struct {
	DefaultCertificate       ObjectName  // names a Secret
	DefaultBackend           ServiceName // serves error pages, and requests that match no rule
	TCPServices, UDPServices ObjectName  // the ConfigMaps that list TCP and UDP ports to forward
	SSLPassthrough           bool
	NoExternalNames          bool        // ExternalName Services cannot be backends
	NoAnnotationValidation   bool        // annotations may contain any characters
	PublishService           ServiceName // its address goes into the status of Ingresses
	PublishAddresses         []string
	HealthPath               string // empty means /healthz

	WatchWithoutClass bool   // also serve Ingresses that have no class
	WatchNamespace    string // serve only this namespace; empty means all
	NoCatchAll        bool   // do not serve Ingresses that match every host
	AnnotationsPrefix string // includes the slash; empty if the flag is not set

	ControllerClass string // --controller-class; empty means the default
	Metrics         ControllerMetrics
}

// ControllerMetrics configures the metrics that minato exports under the names of ingress-nginx.
type ControllerMetrics struct {
	Enabled                                                  bool
	OmitHostLabel, IncludeUndefinedHosts, GroupByStatusClass bool
	TimeBuckets, LengthBuckets, SizeBuckets                  []float64 // nil selects the default buckets of ingress-nginx
	ExcludedMetrics                                          []string
}

// TakenOverConfig returns the ingress-nginx settings of the named IngressClass, or nil if the class is not in
// --take-over-class.
func (s *Snapshot) TakenOverConfig(class string) *ProxyConfig {
	for _, c := range s.TakenOverConfigs {
		if c.Class == class {
			return c
		}
	}
	return nil
}

// SetTakenOverConfigs sets Snapshot.TakenOverConfigs. The caller must not modify configs afterwards.
func (e *Editor) SetTakenOverConfigs(configs []*ProxyConfig) { e.snapshot.TakenOverConfigs = configs }

// ACMEChallengePath is the path prefix at which an ACME certificate authority validates a host. It sends its requests
// over plain HTTP and without credentials.
const ACMEChallengePath = "/.well-known/acme-challenge"

// HeaderDenyRule rejects requests in which a header matches a pattern.
type HeaderDenyRule struct {
	Variable string // the header as a Template variable, such as "http_user_agent"
	Pattern  *regexp.Regexp
}

// IngressOverrides holds the annotations with which an Ingress changes how its class's security settings apply to it.
type IngressOverrides struct {
	NoGlobalAuth  bool
	NoModSecurity bool
	SatisfyAny    bool
}
