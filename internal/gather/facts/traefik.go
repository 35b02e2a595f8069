package facts

import (
	"fmt"

	"minato/internal/model"
)

// TraefikRoute is one route of an IngressRoute, IngressRouteTCP or IngressRouteUDP. minato does not serve it.
type TraefikRoute struct {
	Ref         model.ObjectRef
	Index       int    // position in spec.routes
	Rule        string // without the values of headers and queries, which may be secret
	Match       TraefikMatcher
	Priority    int
	EntryPoints []string
	TLS         bool
	Protection  Protection       // from its Middlewares and its TLSOption
	Backends    []TraefikBackend // includes the backends of its TraefikServices
	// Problems are errors that make Traefik skip the route.
	Problems []ThirdPartyProblem
	// Warnings are likely mistakes. Notes are mistakes only with settings of Traefik that are not known.
	Warnings, Notes []ThirdPartyProblem
	// Caveats are reasons why Traefik may skip the route, or respond itself instead of forwarding to the backends.
	Caveats         model.Findings
	Unchecked       []string // other parts of the route that minato does not evaluate
	ProviderService string   // a service of Traefik itself or of another provider, such as "api@internal"
}

// Traefik's kinds of routes.
const (
	KindIngressRoute    = "IngressRoute"
	KindIngressRouteTCP = "IngressRouteTCP"
	KindIngressRouteUDP = "IngressRouteUDP"
)

// Protocol returns the transport protocol of the route's backends.
func (r *TraefikRoute) Protocol() model.Protocol {
	if r.Ref.Kind == KindIngressRouteUDP {
		return model.UDP
	}
	return model.TCP
}

// SecureEntryPoint is the entry point at which Traefik's chart enables TLS for all routes.
const SecureEntryPoint = "websecure"

// IsSecureEntryPoint reports whether an entry point has one of the usual names for HTTPS.
func IsSecureEntryPoint(name string) bool { return name == SecureEntryPoint || name == "https" }

// HasOnlySecureEntryPoint reports whether the route probably has TLS even if it does not ask for it.
func (r *TraefikRoute) HasOnlySecureEntryPoint() bool {
	return len(r.EntryPoints) == 1 && IsSecureEntryPoint(r.EntryPoints[0])
}

// Field returns the path of the route within its object.
func (r *TraefikRoute) Field() string { return fmt.Sprintf("spec.routes[%d]", r.Index) }

func (r *TraefikRoute) String() string { return fmt.Sprintf("%s, routes[%d]", r.Ref, r.Index) }

// TraefikMatcher is a node in the syntax tree of a rule: an operator with its Parts, or a function with its Args.
type TraefikMatcher struct {
	Name  string // "&&", "||", "!", or the function in lower case
	Parts []TraefikMatcher
	Args  []string
}

// TraefikBackend is a Service port, identified by its number or else by its name.
type TraefikBackend struct {
	Object              model.ObjectRef // the route or a TraefikService
	Field               string
	Service             model.ServiceName
	Port                uint16
	PortName            string
	RequestFraction     float64 // fraction of the requests; 0 for a mirror
	FollowsExternalName bool    // Traefik is known to follow an ExternalName
	RejectsExternalName bool    // Traefik is known not to
}

// ThirdPartyProblem is a Finding about a field of a third-party object, such as a Traefik route.
type ThirdPartyProblem struct {
	model.Finding
	Object     model.ObjectRef
	Field      string
	IsAdvisory bool // changes the exit code of --all only with --strict
}

// ThirdPartyObjects holds the third-party network policies and routes that affect connections.
type ThirdPartyObjects struct {
	Policies  map[string][]model.NetworkPolicy // by namespace; cluster-wide policies are under ""
	HasCilium bool                             // there are Cilium policies, so Cilium enforces all policies
	// EnvoyIngressPolicy names a policy whose ingress rules apply to Cilium's Envoy proxy. It is zero if there is none.
	EnvoyIngressPolicy model.ObjectRef
	Routes             []*TraefikRoute
	// Monitors are read only from manifests. A ServiceMonitor selects Services by their ServiceLabels.
	Monitors      []Monitor
	ServiceLabels map[model.ServiceName]map[string]string
	// Problems lists the policies that their controller rejects, or that minato cannot read.
	Problems []ThirdPartyProblem
	// UnreadPolicies and UnreadRoutes name the kinds that the account may not list.
	UnreadPolicies, UnreadRoutes []string
}

// TraefikSelector matches the pods of Traefik's chart, which k3s uses too.
const TraefikSelector = "app.kubernetes.io/name=traefik"

// TraefikCaveatf returns a Finding about an aspect of a route that minato cannot check. Its fix tells the user how to
// check it.
func TraefikCaveatf(format string, v ...any) model.Finding {
	return model.UncheckedObject.Findingf(format, v...).
		Fixf("on the cluster, try --probe, or look at the router in Traefik's dashboard")
}
