package explain

import (
	"net/netip"
	"net/url"
	"slices"

	"minato/internal/model"
)

// Probe holds the outcome of the real connections that --probe opens from the client. Package liveprobe fills it in.
type Probe struct {
	From            string      `json:"from,omitempty"` // where the connections started
	Steps           []ProbeStep `json:"steps,omitempty"`
	UntriedBackends int         `json:"untried,omitempty"` // number of backends that were not probed individually
	// CalculatedVerdict and CalculatedReason keep explain's prediction if the probe has overruled it.
	CalculatedVerdict Verdict `json:"calculated,omitempty"`
	CalculatedReason  string  `json:"calculatedReason,omitempty"`
	Error             string  `json:"error,omitempty"` // why the probe could not run
}

// HasHTTPStatus reports whether any step received an HTTP response. p may be nil.
func (p *Probe) HasHTTPStatus() bool {
	return p != nil && slices.ContainsFunc(p.Steps, func(s ProbeStep) bool { return s.Status != 0 })
}

// ProbeStep is the outcome of one step of a Probe.
type ProbeStep struct {
	Step                  string `json:"step"` // name, address, backend, http or proxy
	Target                string `json:"target"`
	Pod                   string `json:"pod,omitempty"`
	Node                  string `json:"node,omitempty"`
	Outcome               string `json:"outcome"`
	Detail                string `json:"detail,omitempty"`
	Status                int    `json:"status,omitempty"`  // the HTTP status code
	ContradictsPrediction bool   `json:"differs,omitempty"` // the outcome contradicts the calculated one
	// Listening lists the listening sockets of a pod that refused the connection. It is nil if they were not read.
	Listening []netip.AddrPort `json:"listening,omitzero"`
}

// ClientTarget is the destination from the client's point of view, with everything that a probe needs to reach it. Any
// field may be empty.
type ClientTarget struct {
	Name string   // the name to resolve
	Port string   // a number or a name
	URL  *url.URL // set for HTTP requests
	// AlternateNodePort is the same NodePort on a node with a backend. It is set if the requested node has no backend.
	AlternateNodePort netip.AddrPort
	DNSServers        []netip.Addr // the cluster's DNS servers, if the client should use them
	// GatewayAddr is the address of the Gateway named in the query. It overrides the address that Name resolves to.
	GatewayAddr netip.Addr
	// GatewayQueryPrefix is "gateway/NAMESPACE/NAME=" if the query names a Gateway, and otherwise empty.
	GatewayQueryPrefix string
	LastHop            Hop      // the hop to the backend; its Protocol is empty if unknown
	RedirectURL        *url.URL // where the proxy redirects the request; nil if it does not
	// HTTPProxy is set if the client pod's http_proxy variables send this in-cluster request to a proxy. It holds that
	// proxy's URL, without credentials.
	HTTPProxy  *url.URL
	IsInstance bool // the cluster was started by `minato up`, so it has no kube-proxy and no cloud provider
	ExpectsH2C bool // the port that the client connects to is declared for gRPC or HTTP/2 without TLS
	// SignInLoop is set if the proxy redirects clients to a sign-in page that itself requires signing in.
	SignInLoop model.Finding
	// SourceRangeDenial explains a 403 response that the Ingress's source IP allowlist or denylist may cause.
	SourceRangeDenial model.Finding
	// TLSRedirectIngress returns the Ingress that redirects the plain HTTP form of the URL to HTTPS, or "" if none does.
	// The field may be nil.
	TLSRedirectIngress func() string
	// IsInCluster reports whether the address, if there is one, and all backends are known to belong to the cluster.
	IsInCluster func() bool
	// IsKnownHost reports whether a host is an address, or a name for which the cluster has a DNS record or a rule. It
	// sends no DNS query. The field is nil if URL is nil.
	IsKnownHost func(host string) bool
}

// RedirectDestination returns the value of Query.To for following a redirect to location. A redirect to the same host
// stays on the same Gateway.
func (t ClientTarget) RedirectDestination(location *url.URL) string {
	if location.Hostname() == t.URL.Hostname() {
		return t.GatewayQueryPrefix + location.String()
	}
	return location.String()
}

// ProbeHint is appended to the entries of Result.NotChecked that a real connection can verify.
const ProbeHint = " (--probe tries it)"
