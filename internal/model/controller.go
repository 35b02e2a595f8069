package model

import (
	"net/netip"
	"regexp"
)

// Controller has the settings of the ingress-nginx whose class was taken over, as far as they are not part of an
// Ingress's Policy. All Ingresses of the class share it. It also carries the Parameters of minato's own classes and
// Gateways. It is immutable.
type Controller struct {
	Class     string
	ConfigMap ObjectName // zero: it has none
	Flags     ControllerFlags

	Parameters *Parameters // nil: the class was taken over

	Placement   Placement
	Connections Connections

	// Maps are the ConfigMaps that its keys and flags name.
	Maps []ObjectName
	// DefaultCertificate is that of Flags.DefaultCertificate; nil if there is none, or if it cannot be used.
	DefaultCertificate *Certificate

	Edge    Edge
	Headers ClassHeaders
	// RateStatus and ConnectionsStatus answer the requests beyond the Limits of an Ingress.
	RateStatus, ConnectionsStatus int

	Log *AccessLog // nil: it has none

	TLS ControllerTLS

	Snippets ControllerSnippets

	Block  []netip.Prefix // these clients get error 403
	Blocks []HeaderBlock
	// Unprotected has the settings for whose protection all requests get error 503.
	Unprotected []string
	// NoAuth and NoRedirect are beginnings of paths whose rules get no authentication, and no redirect to HTTPS.
	NoAuth, NoRedirect []string
	RedirectStatus     int          // see RedirectCode
	Compression        *Compression // nil: none

	Streams        []Stream // of tcp-services and udp-services, in the order of Stream.Compare
	StreamSettings StreamSettings

	Protecting []string // keys of the ConfigMap that keep requests out
	Forwarding []string // keys by which a proxy in front says who the client is
	Ignored    []string // keys that change nothing for requests: they tune nginx, or ingress-nginx does not know them
	Findings   Findings // keys and flags that do not work as they are written, worded for the administrator
}

// ControllerFlags are the flags of ingress-nginx that have an effect.
type ControllerFlags struct {
	DefaultCertificate       ObjectName  // a Secret
	DefaultBackend           ServiceName // answers requests without a rule, and errors
	TCPServices, UDPServices ObjectName  // ConfigMaps
	SSLPassthrough           bool
	NoExternalNames          bool        // Services of type ExternalName are no backends
	NoValidation             bool        // it accepts any characters in annotations
	PublishService           ServiceName // see Controller.Front
	PublishAddresses         []string
	HealthPath               string // empty: /healthz

	WithoutClass      bool   // it also serves the Ingresses that have no class
	Namespace         string // the only one that it serves; empty: all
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

// Controller returns the settings of a class that is taken over; nil for other classes.
func (s *Snapshot) Controller(class string) *Controller {
	for _, c := range s.Controllers {
		if c.Class == class {
			return c
		}
	}
	return nil
}

// SetControllers sets Snapshot.Controllers. The caller must not change them afterwards.
func (e *Edit) SetControllers(all []*Controller) { e.s.Controllers = all }

// ACMEChallenge begins the paths at which a certificate authority checks a host. It uses plain HTTP, and no password.
const ACMEChallenge = "/.well-known/acme-challenge"

// HeaderBlock refuses the requests in which a header matches a pattern.
type HeaderBlock struct {
	Variable string // with the name that it has in a Text, such as "http_user_agent"
	Pattern  *regexp.Regexp
}

// Overrides are the annotations of an Ingress that matter only beside the settings of a Controller.
type Overrides struct {
	NoGlobalAuth  bool
	NoModSecurity bool
	SatisfyAny    bool
}
