// Package liveprobe opens a real connection for `minato explain --probe`, and corrects the calculated result with what
// it observes.
//
// A Prober runs the steps from the client's location: LocalProber from this process, and package incluster from a
// container in any cluster. This package creates nothing in a cluster, and builds on every operating system.
//
//	liveprobe.go    chooses the steps
//	local.go        runs them from this process, with resolve.go (DNS as a pod resolves it) and http.go
//	agent.go        runs them in a container with minato's image
//	compare.go      compares the observations with the calculation; unchecked.go lists what remains unknown
//	dnsmismatch.go  follows a name that resolves to an unexpected Service
//	request.go      checks the protocol and the certificate, and tries the client's HTTP proxy
//	redirect.go     follows redirects; confine.go keeps them inside the cluster
//	cause.go        diagnoses failures; sockets.go parses a pod's listening sockets
package liveprobe

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"minato/internal/inspect/explain"
	"minato/internal/model"
	"minato/internal/text/plural"
)

// The limits of one probe. All of its connections are opened concurrently.
const (
	ConnectTimeout      = 4 * time.Second // long enough for the second retransmission of a SYN
	HTTPTimeout         = 10 * time.Second
	maxProbedBackends   = 16
	triesIfLoadBalanced = 4 // so that connections reach different backends
	maxInspectedPods    = 2 // pods whose sockets are read
)

// Prober runs probe steps from the client's location. It tells the user in advance what it will run or create.
type Prober interface {
	Run(ctx context.Context, s Steps) (Observations, error)
	// Sockets returns the content of /proc/net/PROTOCOL and /proc/net/PROTOCOL6 of a pod, which is NAMESPACE/NAME.
	Sockets(ctx context.Context, pod, protocol string) (string, error)
}

// Steps describes the lookups, connections and requests of one probe.
type Steps struct {
	Name       string           `json:"Name"`     // the DNS name to resolve first; may be empty
	Addr       netip.Addr       `json:"Addr"`     // the address that explain expects; may be invalid
	PreferIPv6 bool             `json:"IPv6"`     // prefer an IPv6 address if Name has both families
	Port       uint16           `json:"Port"`     // if 0, only Name is resolved and Backends are tried
	Protocol   string           `json:"Protocol"` // tcp or udp
	Tries      int              `json:"Tries"`    // number of connections to the address
	Backends   []netip.AddrPort `json:"Backends"`
	URL        *url.URL         `json:"URL"`     // if set, one HTTP request is sent for it
	Cookies    []string         `json:"Cookies"` // NAME=VALUE pairs set by earlier redirects
	// H2C is true if the port is declared as HTTP/2 without TLS, so it need not answer an HTTP/1 request.
	H2C          bool `json:"H2C"`
	ViaHTTPProxy bool `json:"ViaProxy"` // Addr is an HTTP proxy through which URL is requested
	// ProxyBackend is a backend behind the Ingress or Gateway proxy. If the request fails, the probe finds out which
	// protocol this backend speaks.
	ProxyBackend    netip.AddrPort `json:"Behind"`
	ProxyBackendPod string         `json:"BehindPod"`
}

// Outcome is the result of one probe step.
type Outcome string

// The possible outcomes of a step.
const (
	Resolved    Outcome = "resolved"
	NotFound    Outcome = "not found"
	Connected   Outcome = "connected"
	Answered    Outcome = "answered" // UDP and HTTP
	Refused     Outcome = "refused"
	Unreachable Outcome = "unreachable"
	TimedOut    Outcome = "timed out"
	NoAnswer    Outcome = "no answer" // UDP, HTTP and DNS
	Unknown     Outcome = "unknown"   // the prober cannot do this step
)

func (o Outcome) isSuccess() bool { return o == Resolved || o == Connected || o == Answered }

// verdict returns the verdict for the outcome of a connection. It is empty if the outcome proves nothing.
func (o Outcome) verdict() explain.Verdict {
	return map[Outcome]explain.Verdict{
		Connected:   explain.Delivered,
		Answered:    explain.Delivered,
		Refused:     explain.Refused,
		Unreachable: explain.Refused,
		TimedOut:    explain.Dropped,
	}[o]
}

func (o Outcome) isFailure() bool { return o.verdict() != "" && !o.isSuccess() }

// Observation is the outcome of a step, with any detail such as an error message.
type Observation struct {
	Outcome Outcome `json:"Outcome"`
	Detail  string  `json:"Detail"`

	// DNSServer is the server that did not reply. It is set only after a DNS timeout with a single server.
	DNSServer netip.Addr `json:"DNSServer,omitzero"`
}

// DNSTimeoutObservation returns the Observation for a DNS query that got no reply.
func DNSTimeoutObservation(servers []string) Observation {
	o := Observation{Outcome: NoAnswer, Detail: "asked " + strings.Join(servers, ", ")}
	if len(servers) == 1 {
		o.DNSServer, _ = netip.ParseAddr(servers[0])
	}
	return o
}

// Observations holds the results of running Steps.
type Observations struct {
	From          string        `json:"From"`    // describes where the probe connected from
	Sidecar       string        `json:"Sidecar"` // the client's service mesh sidecar, if it has one
	Lookup        Observation   `json:"Name"`
	ResolvedAddrs []netip.Addr  `json:"Addrs"` // the addresses that the name resolved to
	Addr          netip.Addr    `json:"Addr"`  // the address that was tried; see Steps.ChooseAddr
	Tries         []Observation `json:"Tries"`
	Backends      []Observation `json:"Backends"` // in the order of Steps.Backends
	HTTP          Observation   `json:"HTTP"`
	HTTPStatus    int           `json:"Status"`
	HTTPResponse
}

// Explainer calculates the result for the same client and a different destination.
type Explainer func(to string) (explain.Result, error)

// Probe opens a real connection to verify r, and corrects r with the outcome. After an error, r keeps its verdict.
func Probe(ctx context.Context, r *explain.Result, p Prober, explainer Explainer) error {
	defer r.Finalize()

	// Judge the TCP connection first. Any TLS or HTTP fault that was calculated is removed now, and merged back at the
	// end.
	calculated := *r
	clearCalculatedFault(r)
	observed, err := probeFirstConnection(ctx, r, p, explainer)
	conclusive := false
	if err == nil && observed != nil {
		f := requestFollower{Prober: p, explainer: explainer}
		conclusive, err = f.probeTLSAndHTTP(ctx, r, *observed, calculated.Fault)
		if err != nil {
			err = RecordFailure(r, err)
		}
	}

	if calculated.Fault != "" {
		mergeCalculatedFault(r, calculated, conclusive)
	}
	return err
}

// probeFirstConnection probes the original destination and updates r. It returns nil if there was nothing to try.
func probeFirstConnection(
	ctx context.Context, r *explain.Result, p Prober, explainer Explainer,
) (*Observations, error) {
	eval, err := runSteps(ctx, r, p, nil)
	// Having nothing to connect to is not an error if r already explains why the connection fails.
	if errors.Is(err, errNothingToTry) && (r.Verdict != explain.Delivered || r.Fault != "") {
		r.NotChecked.Add(model.Unchecked.Findingf("the real connection: %v", err))
		return nil, nil
	}
	if err != nil {
		return nil, RecordFailure(r, err)
	}

	// The name may resolve to a Service that the calculation did not expect. Probe that Service's backends too.
	if next, ok := eval.explainResolvedAddr(explainer); ok {
		nextEval, err := runSteps(ctx, &next, p, nil)
		if err != nil {
			return nil, RecordFailure(r, err)
		}
		nextEval.updateResult()
		eval.replaceResult(next)
		return &eval.observed, nil
	}

	eval.updateResult()
	return &eval.observed, nil
}

// runSteps runs the probe steps for r, and returns an evaluator with the observations.
func runSteps(ctx context.Context, r *explain.Result, p Prober, cookies []string) (*evaluator, error) {
	steps, backends, untried, err := planSteps(r)
	if err != nil {
		return nil, err
	}

	steps.Cookies = cookies
	observed, err := p.Run(ctx, steps)
	if err = cmp.Or(ctx.Err(), err); err != nil { // do not mistake a cancellation for a failed connection
		return nil, err
	}

	if observed.HTTP.Outcome.isFailure() { // the request had its own connection, so count that as a failed try too
		observed.Tries = append(observed.Tries, observed.HTTP)
	}
	// A port that is declared as HTTP/2, and speaks it, need not answer the probe's HTTP/1 request.
	if steps.H2C && observed.HTTP.Outcome == NoAnswer && observed.ServerProtocol == explain.H2C {
		observed.HTTP = Observation{Outcome: Answered, Detail: "in HTTP/2 without TLS, as the port is declared"}
		observed.ServerProtocol = ""
	}

	eval := &evaluator{result: r, steps: steps, observed: observed, untriedBackends: untried}
	for i, c := range backends {
		eval.backends = append(eval.backends, backend{Backend: c})
		if i < len(observed.Backends) {
			eval.backends[i].Observation = observed.Backends[i]
		}
	}

	// If a NodePort times out on a node without a backend, try a node that has one. If that works, the first node fails to
	// forward; if not, a firewall probably blocks the port.
	if first, _ := eval.firstFailedTry(); first.Outcome == TimedOut && r.Target.AlternateNodePort.IsValid() {
		nodePort := r.Target.AlternateNodePort
		other, err := p.Run(ctx, Steps{Addr: nodePort.Addr(), Port: nodePort.Port(), Protocol: steps.Protocol, Tries: 1})
		if err != nil && !errors.Is(err, errOutsideCluster) {
			return nil, err
		}
		if len(other.Tries) > 0 {
			eval.alternateNodePortTry = other.Tries[0]
		}
	}

	eval.readBackendSockets(ctx, p)
	return eval, ctx.Err()
}

// RecordFailure records in r that the probe could not run, and returns the error for the user.
func RecordFailure(r *explain.Result, err error) error {
	r.Probe = &explain.Probe{Error: err.Error()}
	r.NotChecked.Add(model.Unchecked.Findingf("the real connection: the probe could not run, so this answer is only " +
		"calculated"))
	return fmt.Errorf("probe the connection: %w", err)
}

var errNothingToTry = errors.New("the destination has no name and no address to try")

var hostNamePattern = regexp.MustCompile(`^(\w[\w.-]*)?$`)

// planSteps plans the probe for r. It also returns the sampled backends, and how many backends will not be probed
// directly.
func planSteps(r *explain.Result) (s Steps, backends []explain.Backend, untried int, err error) {
	switch {
	case r.Protocol != "tcp" && r.Protocol != "udp":
		return s, nil, 0, fmt.Errorf("only tcp and udp can be probed, not %s", r.Protocol)
	// The client was given as an address that belongs to no known pod or node, so the probe cannot run there.
	case r.From.Kind == "lan" && r.From.Name == "", r.From.Kind == "pod" && r.From.Name == "" && !r.From.IsAnyPod:
		return s, nil, 0, fmt.Errorf("no pod or node has the address %s; use --from pod/NAMESPACE/NAME, node/NAME or lan",
			r.From.Addr)
	}

	s = Steps{Addr: r.Addr.Addr(), PreferIPv6: r.From.Addr.Is6(), Protocol: r.Protocol, Tries: 1}
	port, _ := strconv.ParseUint(r.Target.Port, 10, 16) // 0 for a named port
	s.Name = r.Target.Name
	s.Port = uint16(port)
	s.URL = r.Target.URL
	s.H2C = r.Target.ExpectsH2C
	if !hostNamePattern.MatchString(s.Name) { // a name such as "-x" would be read as a command-line option
		return s, nil, 0, fmt.Errorf("%q is not a valid host name", s.Name)
	}
	// The query names a Gateway, so connect to its address instead of resolving the name.
	if a := r.Target.GatewayAddr; a.IsValid() {
		s.Name = ""
		s.Addr = cmp.Or(s.Addr, a)
	}

	candidates := r.Backends
	if r.HTTP != nil {
		candidates = r.HTTP.Backends
	}
	if len(r.Backends) > 1 || r.HasMultipleEntryNodes() {
		s.Tries = triesIfLoadBalanced
	}

	candidates = slices.DeleteFunc(slices.Clone(candidates), func(b explain.Backend) bool { return b.Addr.Port() == 0 })
	s.Port = cmp.Or(r.Addr.Port(), s.Port)
	if s.Port == 0 && len(candidates) > 0 {
		s.Port = candidates[0].Addr.Port() // a headless Service: use the port of its pods
	}
	if s.URL != nil && !s.Addr.IsValid() { // the address of a third-party Ingress controller is unknown
		s.Addr, _ = netip.ParseAddr(s.URL.Hostname())
	}

	backends = sampleBackends(candidates, r.From.Node)
	if r.HTTP != nil && len(backends) > 0 {
		s.ProxyBackend = backends[0].Addr
		s.ProxyBackendPod = backends[0].Pod
	}

	// From the LAN, a pod IP may lead to an unrelated machine. So probe the backends directly only if there is no other
	// address or name to try, as for a headless Service.
	if r.From.Kind == "lan" && (s.Addr.IsValid() || s.Name != "") {
		return s, backends, len(candidates), nil
	}

	for _, b := range backends {
		s.Backends = append(s.Backends, b.Addr)
	}

	if s.Name == "" && !s.Addr.IsValid() && len(s.Backends) == 0 {
		err = errNothingToTry
	}
	return s, backends, len(candidates) - len(backends), err
}

// sampleBackends returns up to maxProbedBackends backends, spread over as many nodes as possible and starting with the
// client's node. It may reorder backends.
func sampleBackends(backends []explain.Backend, clientNode string) []explain.Backend {
	if len(backends) <= maxProbedBackends {
		return backends
	}

	// Pick the backends in rounds, one from each node per round. The client's node starts in round -1, so it comes first.
	roundByAddr := map[netip.AddrPort]int{}
	nextRoundByNode := map[string]int{clientNode: -1}
	for _, c := range backends {
		roundByAddr[c.Addr] = nextRoundByNode[c.Node]
		nextRoundByNode[c.Node]++
	}

	slices.SortStableFunc(backends, func(a, b explain.Backend) int {
		return cmp.Compare(roundByAddr[a.Addr], roundByAddr[b.Addr])
	})
	return backends[:maxProbedBackends]
}

// ChooseAddr returns the address to connect to. That is s.Addr, unless the name resolved only to other addresses. Then
// it is the first of those, preferably in the client's IP family.
func (s Steps) ChooseAddr(resolved []netip.Addr) netip.Addr {
	if len(resolved) == 0 || slices.Contains(resolved, s.Addr) {
		return s.Addr
	}
	preferred := slices.IndexFunc(resolved, func(a netip.Addr) bool { return a.Is6() == s.PreferIPv6 })
	return resolved[max(0, preferred)]
}

// String describes the steps, so that the user can be told before they run.
func (s Steps) String() string {
	var parts []string
	verb := map[string]string{"tcp": "connect to ", "udp": "send a DNS query over UDP to "}[s.Protocol]
	if s.Name != "" {
		parts = append(parts, "resolve "+s.Name)
	}

	if s.Port != 0 && s.Addr.IsValid() {
		parts = append(parts, verb+netip.AddrPortFrom(s.Addr, s.Port).String())
	} else if s.Port != 0 && s.Name != "" {
		parts = append(parts, fmt.Sprintf("%sits port %d", verb, s.Port))
	}

	if len(s.Backends) > 0 {
		if s.Port != 0 && len(parts) > 0 {
			verb = "to "
		}
		parts = append(parts, verb+plural.Count(len(s.Backends), "backend"))
	}

	if s.ViaHTTPProxy {
		parts = append(parts, "ask this HTTP proxy for "+s.URL.Host)
	} else if s.URL != nil {
		parts = append(parts, "send GET "+explain.ShortenURL(s.URL.RequestURI()))
	}
	return joinWithAnd(parts)
}

// UsesTLS reports whether the request needs TLS.
func (s Steps) UsesTLS() bool { return explain.UsesTLS(s.URL) && !s.ViaHTTPProxy }

// HTTPRequest returns the HTTP request for the URL. It has no credentials, even if the URL has some.
func (s Steps) HTTPRequest() string {
	line := "GET " + strings.ReplaceAll(s.URL.RequestURI(), " ", "%20")
	if s.ViaHTTPProxy && explain.UsesTLS(s.URL) {
		line = "CONNECT " + net.JoinHostPort(s.URL.Hostname(), cmp.Or(s.URL.Port(), "443"))
	} else if s.ViaHTTPProxy {
		line = "GET http://" + s.URL.Host + strings.TrimPrefix(line, "GET ")
	}

	cookieHeader := model.PrefixIfNotEmpty("\r\nCookie: ", strings.Join(s.Cookies, "; "))
	return line + " HTTP/1.1\r\nHost: " + s.URL.Host + cookieHeader +
		"\r\nUser-Agent: minato-probe\r\nConnection: close\r\n\r\n"
}

// joinWithAnd joins items as in "a, b and c".
func joinWithAnd(items []string) string {
	if len(items) < 2 {
		return strings.Join(items, "")
	}
	return strings.Join(items[:len(items)-1], ", ") + " and " + items[len(items)-1]
}
