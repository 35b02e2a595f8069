package explain

import (
	"net/netip"
	"net/url"
	"slices"

	"minato/internal/model"
)

// Probe is the record of real connections from the client. Package liveprobe makes them, and corrects the Result.
type Probe struct {
	From            string      `json:"from,omitempty"` // where the connections started
	Steps           []ProbeStep `json:"steps,omitempty"`
	UntriedBackends int         `json:"untried,omitempty"` // number of backends that got no connection of their own
	// CalculatedVerdict and CalculatedReason are set if the probe has changed the verdict.
	CalculatedVerdict Verdict `json:"calculated,omitempty"`
	CalculatedReason  string  `json:"calculatedReason,omitempty"`
	Error             string  `json:"error,omitempty"` // why the probe could not run
}

// HasHTTPStatus reports whether a request has got a status. p may be nil.
func (p *Probe) HasHTTPStatus() bool {
	return p != nil && slices.ContainsFunc(p.Steps, func(s ProbeStep) bool { return s.Status != 0 })
}

// ProbeStep is the outcome of one step of a Probe.
type ProbeStep struct {
	Step    string `json:"step"` // name, address, backend, http or proxy
	Target  string `json:"target"`
	Pod     string `json:"pod,omitempty"`
	Node    string `json:"node,omitempty"`
	Outcome string `json:"outcome"`
	Detail  string `json:"detail,omitempty"`
	Status  int    `json:"status,omitempty"`  // of HTTP
	Differs bool   `json:"differs,omitempty"` // from the calculation
	// Listening has the sockets of a pod that refused. It is nil if they were not read.
	Listening []netip.AddrPort `json:"listening,omitzero"`
}

// ClientTarget is the destination as a client program gets it. Each field may be empty.
type ClientTarget struct {
	Name string   // to resolve
	Port string   // a number or a name
	URL  *url.URL // if it is one of HTTP
	// AlternateNodePort is the same NodePort on a node with a backend, if the node that was asked for has none.
	AlternateNodePort netip.AddrPort
	DNSServers        []netip.Addr // of the cluster's DNS, if the client should ask it
	// GatewayAddr is the address of the Gateway that the question names. It takes the place of the name's address.
	GatewayAddr netip.Addr
	// GatewayQueryPrefix makes a question of a URL for that Gateway; empty without one.
	GatewayQueryPrefix string
	LastHop            Hop      // the last one of a request; its Sends is empty if that is not known
	RedirectURL        *url.URL // to which the proxy redirects the request; nil if it does not
	// to which the client pod's environment sends a request for the cluster; without a password
	HTTPProxy  *url.URL
	IsInstance bool // the cluster is one of `minato up`, which has no kube-proxy and no cloud around it
	H2C        bool // the port that the client connects to is declared for gRPC or HTTP/2 without TLS
	// SignInLoop is set if the proxy sends clients to a page for signing in that it protects in the same way.
	SignInLoop model.Finding
	// Forbidden is set if the source ranges of the rule may be the cause of error 403.
	Forbidden model.Finding
	// TLSRedirectIngress returns the Ingress that redirects the URL to HTTPS if it arrives as plain HTTP, or "". It may be
	// nil.
	TLSRedirectIngress func() string
	// IsInCluster reports whether the address, if there is one, and all backends are known to belong to the cluster.
	IsInCluster func() bool
	// IsKnownHost reports whether a host is an address, or a name for which the cluster has a record or a rule. It sends
	// no query. It is nil without a URL.
	IsKnownHost func(host string) bool
}

// RedirectDestination returns the destination for a URL to which the request is redirected.
func (t ClientTarget) RedirectDestination(location *url.URL) string {
	if location.Hostname() == t.URL.Hostname() {
		return t.GatewayQueryPrefix + location.String()
	}
	return location.String()
}

// ProbeHint ends the entries of Result.NotChecked that a real connection can settle.
const ProbeHint = " (--probe tries it)"
