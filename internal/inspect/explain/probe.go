package explain

import (
	"net/netip"
	"net/url"
	"slices"

	"minato/internal/model"
)

// Probe is the record of real connections from the client. Package attempt makes them, and corrects the Result.
type Probe struct {
	From    string      `json:"from,omitempty"` // where the connections started
	Steps   []ProbeStep `json:"steps,omitempty"`
	Untried int         `json:"untried,omitempty"` // number of backends that got no connection of their own
	// Calculated and CalculatedReason are set if the probe has changed the verdict.
	Calculated       Verdict `json:"calculated,omitempty"`
	CalculatedReason string  `json:"calculatedReason,omitempty"`
	Error            string  `json:"error,omitempty"` // why the probe could not run
}

// Answered reports whether a request has got a status. p may be nil.
func (p *Probe) Answered() bool {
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

// Asked is the destination as a client program gets it. Each field may be empty.
type Asked struct {
	Name string   // to resolve
	Port string   // a number or a name
	URL  *url.URL // if it is one of HTTP
	// Shortcut is the same NodePort on a node with a backend, if the node that was asked for has none.
	Shortcut netip.AddrPort
	Servers  []netip.Addr // of the cluster's DNS, if the client should ask it
	// Gateway is the address of the Gateway that the question names. It takes the place of the name's address.
	Gateway netip.Addr
	// AtGateway makes a question of a URL for that Gateway; empty without one.
	AtGateway string
	Hop       Hop      // the last one of a request; its Sends is empty if that is not known
	Location  *url.URL // to which the proxy redirects the request; nil if it does not
	HTTPProxy *url.URL // to which the client pod's environment sends a request for the cluster; without a password
	Own       bool     // the cluster is one of `minato up`, which has no kube-proxy and no cloud around it
	H2C       bool     // the port that the client connects to is declared for gRPC or HTTP/2 without TLS
	// SignInLoop is set if the proxy sends clients to a page for signing in that it protects in the same way.
	SignInLoop model.Finding
	// Forbidden is set if the source ranges of the rule may be the cause of error 403.
	Forbidden model.Finding
	// ForcesTLS returns the Ingress that redirects the URL to HTTPS if it arrives as plain HTTP, or "". It may be nil.
	ForcesTLS func() string
	// Inside reports whether the address, if there is one, and all backends are known to belong to the cluster.
	Inside func() bool
	// Knows reports whether a host is an address, or a name for which the cluster has a record or a rule. It sends no
	// query. It is nil without a URL.
	Knows func(host string) bool
}

// Next returns the destination for a URL to which the request is redirected.
func (a Asked) Next(location *url.URL) string {
	if location.Hostname() == a.URL.Hostname() {
		return a.AtGateway + location.String()
	}
	return location.String()
}

// ProbeHint ends the entries of Result.NotChecked that a real connection can settle.
const ProbeHint = " (--probe tries it)"
