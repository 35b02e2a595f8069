package model

import (
	"net/netip"
	"regexp"
)

// ProxyConfig has the settings of the ingress-nginx whose class was taken over, as far as they are not part of an
// Ingress's Policy. All Ingresses of the class share it. It also carries the Parameters of minato's own classes and
// Gateways. It is immutable.
type ProxyConfig struct {
	Class     string
	ConfigMap ObjectName // zero: it has none
	Flags     ControllerFlags

	Parameters *Parameters // nil: the class was taken over

	Placement      ClassPlacement
	ClientTimeouts ClientTimeouts

	// ReferencedConfigMaps are the ConfigMaps that its keys and flags name.
	ReferencedConfigMaps []ObjectName
	// DefaultCertificate is that of Flags.DefaultCertificate; nil if there is none, or if it cannot be used.
	DefaultCertificate *Certificate

	TrustedProxies TrustedProxies
	Headers        ClassHeaders
	// RateLimitStatus and ConnLimitStatus answer the requests beyond the Limits of an Ingress.
	RateLimitStatus, ConnLimitStatus int

	AccessLog *AccessLog // nil: it has none

	TLS ControllerTLS

	Snippets ControllerSnippets

	BlockedCIDRs   []netip.Prefix // these clients get error 403
	BlockedHeaders []HeaderDenyRule
	// FailClosedSettings has the settings for whose protection all requests get error 503.
	FailClosedSettings []string
	// NoAuthPrefixes and NoRedirect are beginnings of paths whose rules get no authentication, and no redirect to HTTPS.
	NoAuthPrefixes, NoRedirectPrefixes []string
	RedirectStatus                     int          // see RedirectCode
	Compression                        *Compression // nil: none

	Streams        []Stream // of tcp-services and udp-services, in the order of Stream.Compare
	StreamSettings StreamSettings

	AccessControlKeys []string // keys of the ConfigMap that keep requests out
	ClientIPKeys      []string // keys by which a proxy in front says who the client is
	// keys that change nothing for requests: they tune nginx, or ingress-nginx does not know them
	IgnoredKeys []string
	Findings    Findings // keys and flags that do not work as they are written, worded for the administrator
}

// ControllerFlags are the flags of ingress-nginx that have an effect.
type ControllerFlags struct {
	DefaultCertificate       ObjectName  // a Secret
	DefaultBackend           ServiceName // answers requests without a rule, and errors
	TCPServices, UDPServices ObjectName  // ConfigMaps
	SSLPassthrough           bool
	NoExternalNames          bool        // Services of type ExternalName are no backends
	NoAnnotationValidation   bool        // it accepts any characters in annotations
	PublishService           ServiceName // see Controller.PublishService
	PublishAddresses         []string
	HealthPath               string // empty: /healthz

	WatchWithoutClass bool   // it also serves the Ingresses that have no class
	WatchNamespace    string // the only one that it serves; empty: all
	NoCatchAll        bool   // it serves no Ingress that is for every host
	AnnotationsPrefix string // with the slash; empty: the flag is not given

	ControllerClass string // spec.controller of its IngressClasses; empty: the usual one
	Metrics         ControllerMetrics
}

// ControllerMetrics says which metrics have the names of ingress-nginx.
type ControllerMetrics struct {
	Enabled                                 bool
	NoHosts, UndefinedHosts, StatusClasses  bool
	TimeBuckets, LengthBuckets, SizeBuckets []float64 // nil: those of ingress-nginx
	Excluded                                []string
}

// TakenOverConfig returns the settings of a class that is taken over; nil for other classes.
func (s *Snapshot) TakenOverConfig(class string) *ProxyConfig {
	for _, c := range s.TakenOverConfigs {
		if c.Class == class {
			return c
		}
	}
	return nil
}

// SetTakenOverConfigs sets Snapshot.TakenOverConfigs. The caller must not change them afterwards.
func (e *Editor) SetTakenOverConfigs(configs []*ProxyConfig) { e.snapshot.TakenOverConfigs = configs }

// ACMEChallengePath begins the paths at which a certificate authority checks a host. It uses plain HTTP, and no
// password.
const ACMEChallengePath = "/.well-known/acme-challenge"

// HeaderDenyRule refuses the requests in which a header matches a pattern.
type HeaderDenyRule struct {
	Variable string // with the name that it has in a Text, such as "http_user_agent"
	Pattern  *regexp.Regexp
}

// IngressOverrides are the annotations of an Ingress that matter only beside the settings of a Controller.
type IngressOverrides struct {
	NoGlobalAuth  bool
	NoModSecurity bool
	SatisfyAny    bool
}
