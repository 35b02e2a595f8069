package explain

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"minato/internal/model"
)

// Verdict is the outcome of a new connection.
type Verdict string

// The verdicts. ExitCode maps them to exit codes.
const (
	Delivered  Verdict = "delivered"
	Refused    Verdict = "refused" // at once: by a TCP reset, an ICMP error, or an error of the Ingress proxy
	Dropped    Verdict = "dropped" // no answer until the client gives up
	NoSuchName Verdict = "no such name"
)

// ExitCode returns the exit code of `minato explain`.
func (v Verdict) ExitCode() int {
	switch v {
	case Refused:
		return 3
	case Dropped:
		return 4
	case NoSuchName:
		return 5
	}
	return 0
}

// ExitUncertain is the exit code if explain finds a likely but unproven problem. With --strict, it is also used for any
// result that is not certain.
const ExitUncertain = 6

// ExitCode returns the exit code of `minato explain`.
func (r Result) ExitCode(strict bool) int {
	if strict && !r.Certain {
		return ExitUncertain
	}
	return r.Verdict.ExitCode()
}

// Result is a complete explanation.
type Result struct {
	To           string         `json:"to"`
	From         Origin         `json:"from"`
	Protocol     string         `json:"protocol"`
	Revision     uint64         `json:"revision"`
	Lookup       *Lookup        `json:"lookup,omitempty"`
	Addr         netip.AddrPort `json:"address,omitzero"`
	Service      string         `json:"service,omitempty"`
	FrontendKind string         `json:"kind,omitempty"` // the kind of frontend
	PortName     string         `json:"port,omitempty"` // name of the Service's port
	// Node is the node that chooses the backend and performs NAT.
	Node          string            `json:"node,omitempty"`
	Scope         string            `json:"scope,omitempty"`
	TrafficPolicy string            `json:"policy,omitempty"`
	BGP           *BGPRouting       `json:"bgp,omitempty"` // set for external connections to an address advertised by BGP
	Backends      []Backend         `json:"backends,omitempty"`
	AffinityPin   *AffinityPin      `json:"pinned,omitempty"` // set if session affinity fixes the backend
	Excluded      []ExcludedBackend `json:"leftOut,omitempty"`
	HTTP          *Request          `json:"http,omitempty"` // set if an Ingress or Gateway proxy serves the request
	// set if the connection reaches a Gateway or targets a route
	Gateway  *GatewayPath `json:"gateway,omitempty"`
	Counters *Counters    `json:"counted,omitempty"` // from the node's kernel
	// KernelDifferences lists where the node's kernel state differs from the desired state.
	KernelDifferences []string     `json:"kernel,omitempty"`
	Notes             []string     `json:"notes,omitempty"`
	Target            ClientTarget `json:"-"`
	Probe             *Probe       `json:"probe,omitempty"` // with --probe
	// DSR is set for external connections to a Service that uses direct server return.
	DSR *DSR `json:"directServerReturn,omitempty"`
	// NetworkPolicies is nil if no policy selects the client or the backend.
	NetworkPolicies *PolicyReport `json:"networkPolicies,omitempty"`
	// Doubt says why the real connection may not behave as the verdict says, for all backends or for some.
	Doubt string `json:"doubt,omitempty"`
	// MissingFact is set if the Doubt is caused by a missing fact, such as an object that was not read.
	MissingFact model.Finding `json:"-"`
	Certain     bool          `json:"certain"` // there is no Doubt
	// NotChecked lists what could still make the real connection differ from the verdict.
	NotChecked model.Findings `json:"notChecked,omitempty"`
	Verdict    Verdict        `json:"verdict"`
	Reason     string         `json:"reason,omitempty"` // why the connection is not delivered, or what is unusual about it
	// Fault is set if the connection is established but the request fails.
	Fault Fault `json:"fault,omitempty"`
	// Redirects lists the URLs to which the client is redirected, in order.
	Redirects []string `json:"redirects,omitempty"`
	// Code classifies the Cause. Object is the Kubernetes object at fault, and may be empty.
	Code          model.Code      `json:"code,omitempty"`
	ObjectAtFault model.ObjectRef `json:"-"`
	// Cause is the root cause of a failure or of the Doubt, in one short sentence. It equals Reason or Doubt if that
	// already names the root cause.
	Cause string `json:"cause,omitempty"`
	// Fix is the change that most likely removes the Cause.
	Fix    string   `json:"cure,omitempty"`
	Advice []string `json:"advice,omitempty"` // changes that would help
	// AdviceFromOtherPods holds the entries of Advice that are based on other pods and Services. A probe cannot derive
	// these from the failing pod's sockets.
	AdviceFromOtherPods []string `json:"-"`
	// AbbreviatesService is true if a name that does not resolve is short for a Service that has the requested port.
	AbbreviatesService bool `json:"-"`

	adviceCountAtVerdict int // the length of Advice when the verdict was set
}

// Lookup describes how a name was resolved.
type Lookup struct {
	Name       string       `json:"name"`
	Resolver   string       `json:"resolver,omitempty"` // the resolver and its search path, in words
	Steps      []LookupStep `json:"steps"`              // in the order of the search path; the last one gave the answer
	CNAME      string       `json:"cname,omitempty"`
	AnsweredBy string       `json:"by,omitempty"` // the hosts file or a Corefile plugin, if one gave the answer
	Addrs      []netip.Addr `json:"addresses,omitempty"`
	// ExternalName is set if the lookup ends at a name outside the cluster that explain did not resolve. It holds that
	// name.
	ExternalName string     `json:"-"`
	DNSDown      bool       `json:"-"` // the cluster's DNS has no ready backend
	ChosenAddr   netip.Addr `json:"chosen,omitzero"`
}

// LookupStep is one queried name with its answer.
type LookupStep struct {
	Name   string `json:"name"`
	Answer string `json:"answer"` // addresses, an alias, or NXDOMAIN or NODATA with the reason
}

func (l *Lookup) String() string {
	var b strings.Builder
	b.WriteString(l.Name)
	if found := l.Steps[len(l.Steps)-1].Name; found != l.Name {
		b.WriteString(" is " + found)
	}
	if l.CNAME != "" {
		fmt.Fprintf(&b, ", an alias of %s", l.CNAME)
	}
	b.WriteString(": " + SummarizeAddrs(l.Addrs))
	if l.AnsweredBy != "" {
		b.WriteString(", by " + l.AnsweredBy)
	}
	return b.String()
}

// Backend is a backend that may receive the connection.
type Backend struct {
	Addr         netip.AddrPort `json:"address"`
	Pod          string         `json:"pod,omitempty"`
	Node         string         `json:"node,omitempty"`
	Probability  float64        `json:"probability"`
	Source       string         `json:"source"`          // the client address that the backend sees
	SourceReason string         `json:"sourceWhy"`       // "unchanged", or why the address was replaced
	Condition    string         `json:"condition"`       // the endpoint's state, such as ready or terminating
	Slice        string         `json:"slice,omitempty"` // name of its EndpointSlice
	Verdict      Verdict        `json:"verdict"`         // outcome of connections to this backend
	// OnwardPath says where the backend forwards connections, or why they get no answer.
	OnwardPath string `json:"beyond,omitempty"`

	ForwardsToService bool `json:"-"` // the backend forwards connections to another Service
}

// ExcludedBackend is a backend that is not used, with the reason.
type ExcludedBackend struct {
	Addr   netip.AddrPort `json:"address"`
	Pod    string         `json:"pod,omitempty"`
	Node   string         `json:"node,omitempty"`
	Slice  string         `json:"slice,omitempty"`
	Reason string         `json:"reason"`
}

// Request describes how the Ingress proxy routes an HTTP request.
type Request struct {
	Host        string `json:"host"`
	Path        string `json:"path"`
	Certificate string `json:"certificate,omitempty"` // description of the certificate that clients see; HTTPS only
	Route       string `json:"route,omitempty"`
	Service     string `json:"-"` // the route's backend Service, as "namespace/name"
	// Proxies are the pods of another Ingress controller, as "namespace/name", if they are known.
	Proxies  []string          `json:"proxies,omitempty"`
	Backends []Backend         `json:"backends,omitempty"`
	Excluded []ExcludedBackend `json:"leftOut,omitempty"`
	// UnusedRules lists rules that the user may have meant, and why they do not apply.
	UnusedRules []string `json:"notUsed,omitempty"`

	RewrittenPath string            `json:"-"` // the path sent to backends, if the rule rewrites it
	Ingress       model.IngressName `json:"-"` // the Ingress that defines Route, for the dashboard
	IsTraefik     bool              `json:"-"`
	// Source and ManifestField locate Route in its manifest. They are only set for Traefik routes.
	Source        model.ObjectRef `json:"-"`
	ManifestField string          `json:"-"`
}

// ProxyName names the proxy that forwards the request, for use in a sentence.
func (r Result) ProxyName() string {
	if r.Gateway != nil {
		return "the Gateway"
	}
	if r.HTTP != nil && r.HTTP.IsTraefik {
		return "Traefik"
	}
	return "the Ingress proxy"
}

// Headline returns the verdict with its reason, as one sentence. Its first word tells whether the verdict is certain.
func (r Result) Headline() string {
	switch {
	case r.MissingFact.Text != "":
		return "unknown: " + r.MissingFact.Text
	case r.Doubt != "":
		return "probably " + r.CalculatedHeadline() + "; but " + r.Doubt
	}
	return r.CalculatedHeadline()
}

// CalculatedHeadline is like Headline, but ignores Doubt and MissingFact.
func (r Result) CalculatedHeadline() string {
	// Mention the node if the verdict depends on the router's choice. r is a copy, so clearing BGP only stops the
	// recursion.
	if r.DependsOnEntryNode() && !r.BGP.OnLAN && r.Probe == nil {
		r.BGP = nil
		return r.CalculatedHeadline() + ", if the router chooses " + r.Node
	}

	switch {
	case r.Reason != "":
		return string(r.Verdict) + ": " + r.Reason
	case r.AffinityPin != nil:
		return fmt.Sprintf("%s: to %s, which the client keeps by session affinity", r.Verdict, r.AffinityPin.Backend)
	}
	return fmt.Sprintf("%s: %s", r.Verdict, r.ArrivalText())
}

// ArrivalText says where a delivered connection arrives.
func (r Result) ArrivalText() string {
	if len(r.Backends) == 1 {
		return "to " + r.Backends[0].Addr.String()
	}

	failing := 0
	for _, backend := range r.Backends {
		if backend.Verdict != Delivered {
			failing++
		}
	}
	if failing > 0 {
		return fmt.Sprintf("to one of %d backends, of which %d will not answer", len(r.Backends), failing)
	}
	return fmt.Sprintf("to one of %d backends", len(r.Backends))
}

// SetVerdict sets the verdict and its reason. It resets the diagnosis if the old or the new verdict is a failure.
func (r *Result) SetVerdict(v Verdict, code model.Code, reason string, args ...any) {
	if v != Delivered || r.Fails() {
		r.Fault = ""
		r.adviceCountAtVerdict = len(r.Advice)
		r.SetDiagnosis(model.Finding{Code: code})
	}
	r.Verdict = v
	r.Reason = fmt.Sprintf(reason, args...)
}

// Notef adds a fact that does not change the verdict.
func (r *Result) Notef(format string, v ...any) {
	r.Notes = append(r.Notes, fmt.Sprintf(format, v...))
}

// Uncheckedf records something that the verdict depends on, and that explain cannot see.
func (r *Result) Uncheckedf(format string, v ...any) {
	r.NotChecked.Add(model.Unchecked.Findingf(format, v...))
}

// Advise adds a change that would help, unless the text is empty.
func (r *Result) Advise(format string, v ...any) {
	if text := fmt.Sprintf(format, v...); text != "" {
		r.Advice = append(r.Advice, text)
	}
}

// EqualizeProbabilities gives all backends the same probability.
func (r *Result) EqualizeProbabilities() {
	for i := range r.Backends {
		r.Backends[i].Probability = 1 / float64(len(r.Backends))
	}
}

// FailIfNoBackendAnswers changes the verdict to that of the first backend if no backend answers.
func (r *Result) FailIfNoBackendAnswers() {
	answers := func(c Backend) bool { return c.Verdict == Delivered }
	if len(r.Backends) == 0 || slices.ContainsFunc(r.Backends, answers) {
		return
	}

	first := r.Backends[0]
	r.SetVerdict(first.Verdict, model.EndpointUnreachable, "%s, the endpoint of Service %s, does not answer: %s",
		first.Addr, r.Service, first.OnwardPath)
	if len(r.Backends) > 1 {
		r.SetVerdict(first.Verdict, model.EndpointUnreachable, "none of the %d endpoints of Service %s answers; %s: %s",
			len(r.Backends), r.Service, first.Addr, first.OnwardPath)
	}

	connectsToItself := first.Addr.Addr() == r.From.Addr && r.From.Kind == FromPod
	if !connectsToItself { // a pod that connects to itself has got its own advice
		r.Advise("use addresses of pods or machines in EndpointSlice %s", first.Slice)
	}
}

// Deliver sets the verdict to Delivered.
func (r *Result) Deliver(reason string, v ...any) {
	r.SetVerdict(Delivered, "", reason, v...)
}

// Refuse sets the verdict to Refused.
func (r *Result) Refuse(c model.Code, reason string, v ...any) {
	r.SetVerdict(Refused, c, reason, v...)
}

// Drop sets the verdict to Dropped.
func (r *Result) Drop(c model.Code, reason string, v ...any) {
	r.SetVerdict(Dropped, c, reason, v...)
}

// FailLookup sets the verdict to NoSuchName.
func (r *Result) FailLookup(c model.Code, reason string, v ...any) {
	r.SetVerdict(NoSuchName, c, reason, v...)
}

// Common values of Backend.SourceReason.
const (
	SourceUnchanged     = "unchanged"
	SourceLeavesCluster = "masqueraded because the backend is outside the cluster"
)
