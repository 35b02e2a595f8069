package liveprobe

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"minato/internal/inspect/explain"
	"minato/internal/model"
	"minato/internal/text/plural"
)

// policiesMayBlock reports whether NetworkPolicies could have caused a failure. With `minato up`, minato enforces them
// itself, so it can trust its own calculation. In other clusters, any policy that selects the client or a backend is a
// suspect.
func (e *evaluator) policiesMayBlock() bool {
	undecided := func(d explain.PolicyDecision) bool { return d.Verdict != explain.PolicyAllowed }
	p := e.result.NetworkPolicies
	return e.result.NotChecked.Has(model.UncheckedPolicy) ||
		(p != nil && p.Enforced && (!e.result.Target.IsInstance || slices.ContainsFunc(p.Decisions, undecided)))
}

// textIfPoliciesMayBlock returns text if NetworkPolicies could have caused the failure, and "" otherwise.
func (e *evaluator) textIfPoliciesMayBlock(text string) string {
	if e.policiesMayBlock() {
		return text
	}
	return ""
}

// diagnoseDNSFailure explains why the name did not resolve. addrFinding is the result of connecting to the calculated
// address without DNS.
func (e *evaluator) diagnoseDNSFailure(addrFinding finding) finding {
	f := finding{verdict: explain.NoSuchName}
	lookup := e.observed.Lookup
	needsExternalDNS := e.result.HTTP != nil || e.result.From.Kind != "pod"
	switch {
	case lookup.Outcome == NoAnswer:
		f.reason = "the client's DNS server does not answer"
		f.advice = []string{"`minato explain svc/kube-system/kube-dns:53 --protocol udp --probe`, with the same --from, " +
			"tests the way to the cluster's DNS" + e.textIfPoliciesMayBlock("; a NetworkPolicy must allow egress to port 53")}
		if e.result.From.Kind != "pod" {
			f.advice = []string{"check the name servers of the machine"}
		}
	case needsExternalDNS:
		f.reason = "the client's DNS does not know " + e.steps.Name
		f.advice = []string{"add a DNS record for the name, or a line in the client's /etc/hosts"}
	default:
		f.reason = "the client's DNS does not know " + e.steps.Name
		f.advice = []string{"check the spelling, the pod's /etc/resolv.conf, the Corefile, and the log of the DNS pods"}
	}

	if lookup.Detail != "" {
		f.reason += " (" + lookup.Detail + ")"
	}

	// Blame the client's DNS server if it is not the cluster's. A link-local one may be NodeLocal DNSCache, so accept it.
	server := lookup.DNSServer
	clusterDNS := e.result.Target.DNSServers
	wrongServer := server.IsValid() && !server.IsLinkLocalUnicast() && len(clusterDNS) > 0 &&
		!slices.Contains(clusterDNS, server)
	if wrongServer {
		f.reason += ", which is not the cluster's DNS at " + joinTruncated(e.result.Target.DNSServers)
		f.advice = []string{"set clusterDNS in the configuration of the kubelet on " + e.result.From.Node +
			", and create the pod again"}
	} else if addrFinding.verdict == explain.Delivered && e.observed.Addr.IsValid() {
		f.reason += "; the address " + e.targetAddr().String() + " works"
	} else if lookup.Outcome == NoAnswer && addrFinding.verdict == explain.Dropped {
		// The DNS queries most likely fail for the same reason as the connection.
		f.reason += ", and without the name, " + addrFinding.reason
		f.advice = addrFinding.advice
	}
	return f
}

// diagnoseAddressFailure explains why connections to the target address fail although no backend is known to be broken.
// o is the first failed attempt, and failed is the number of failed attempts.
func (e *evaluator) diagnoseAddressFailure(o Observation, failed int) (f finding) {
	r := e.result
	f.verdict = o.Outcome.verdict()
	f.reason = e.targetAddr().String() + " " + describeFailure(o, 1)
	if failed < len(e.observed.Tries) {
		f.reason += fmt.Sprintf(" %d of %d times", failed, len(e.observed.Tries))
	}

	node := cmp.Or(r.Node, "the node")
	// With traffic policy Local, a proxy that is configured with the wrong node name finds no local backend and drops the
	// packets. Add this hint after all other advice.
	if r.TrafficPolicy == "Local" && o.Outcome == TimedOut && !r.HasMultipleEntryNodes() &&
		!r.Target.IsInstance && !r.UsesDSR() {
		defer func() {
			f.advice = append(f.advice, "with the policy Local, the proxy must know its node as "+node+" (--hostname-override)")
		}()
	}

	working := slices.DeleteFunc(slices.Clone(e.backends), func(b backend) bool { return !b.Outcome.isSuccess() })
	// A `minato up` cluster has no kube-proxy, bridge or cloud that could be at fault.
	onlyMinatoInvolved := r.Target.IsInstance && (r.FrontendKind != "" || r.HTTP != nil) &&
		!e.resolvedToUnexpectedAddr() &&
		r.BGP == nil && e.untriedBackends == 0 && !e.policiesMayBlock()
	clientIsBackend := slices.ContainsFunc(working, func(b backend) bool { return b.Addr.Addr() == r.From.Addr })
	podTimedOut := r.From.Kind == "pod" && o.Outcome == TimedOut

	// The cases go from the most specific evidence to the most general guess.
	switch {
	case onlyMinatoInvolved:
		if len(working) > 0 && r.HTTP == nil {
			f.reason += ", but its backends answer: the Service proxy of " + node + " probably does not forward it"
		}
		f.advice = []string{"`minato status` and `minato diff` show what is wrong on " + node}
	case r.UsesDSR() && o.Outcome == TimedOut && !e.resolvedToUnexpectedAddr():
		f.advice = []string{"check the firewalls on the way, and that switches and hypervisors let every node reply from " +
			e.targetAddr().Addr().String() + "; if they do not, remove the annotation " + model.DSRAnnotation}
	case r.HTTP != nil && e.resolvedToUnexpectedAddr():
		f.reason += ", so the request does not reach " + r.ProxyName()
		f.cause = fmt.Sprintf("%s resolves to %s, and %s is at %s", e.steps.Name, e.observed.Addr,
			r.ProxyName(), e.steps.Addr)
		f.advice = []string{"point " + e.steps.Name + " at " + e.steps.Addr.String() + ", in DNS or in /etc/hosts"}
	case r.HTTP != nil:
		f.reason += ", so the request does not reach " + r.ProxyName()
		f.advice = []string{"check that the Ingress controller runs and has this address, and the firewalls on the way"}
		if r.Gateway != nil {
			f.advice = []string{"check that the Gateway's proxies run and have this address, and the firewalls on the way"}
		}
	// The probe did not connect to a Service's address, or not to the expected one.
	case r.FrontendKind == "" || e.resolvedToUnexpectedAddr():
		f.advice = []string{"check that a program listens there, and the firewalls on the way"}
		if r.Service == "" && r.Reason != "" && !e.resolvedToUnexpectedAddr() {
			f.reason += "; " + r.Reason
			f.advice = slices.Concat(r.Advice, f.advice)
		}
	case r.From.Kind == "lan" && e.alternateNodePortTry.Outcome.isSuccess():
		f.reason += fmt.Sprintf(", but %s on a node with a backend answers, so %s does not forward packets to other nodes",
			r.Target.AlternateNodePort, node)
		advice := "on " + node + ", check the policy and the rules of the FORWARD chain, and " + "net.ipv4.ip_forward"
		if !r.Target.IsInstance {
			advice += "; also the pod of the network plugin"
		}
		f.advice = []string{advice}
	case r.From.Kind == "lan" && r.Target.IsInstance && r.BGP == nil:
		f.reason += ", so a firewall or a route is probably in the way"
		f.advice = []string{fmt.Sprintf("allow port %d/%s in the firewalls of %s and this machine; `minato status` shows "+
			"the firewalls and routes here", e.steps.Port, e.steps.Protocol, node)}
	case r.From.Kind == "lan" && r.FrontendKind == "NodePort" && o.Outcome == TimedOut:
		f.reason += fmt.Sprintf(", also on a node with a backend, so a firewall probably blocks port %d", e.steps.Port)
		f.advice = []string{"allow the port in the cloud's firewall or security group, and in the nodes' own firewall",
			"if the nodes run in Docker or a VM (kind, minikube), publish the port; on the nodes, check the FORWARD chain"}
	case r.BGP != nil && !r.BGP.OnLAN:
		f.advice = []string{"check that this machine's packets pass the router, the router's routes for " +
			e.targetAddr().Addr().String() + ", and each node to which they lead"}
	case r.From.Kind == "lan":
		f.advice = []string{"check the routes and firewalls between this machine and the nodes, and those of " + node}
	case len(working) == 0:
		f.advice = []string{"check the Service proxy of " + node +
			e.textIfPoliciesMayBlock(", and the NetworkPolicies of the client and the backends")}
	// A pod can reach itself through a Service only in hairpin mode.
	case clientIsBackend && podTimedOut && (len(working) == 1 || failed < len(e.observed.Tries)):
		f.reason += ", but its backends answer; the client is one of them, and probably cannot reach itself this way"
		f.advice = []string{"turn on hairpin mode in the pod network of " + node}
	case podTimedOut && e.onlySameNodeBackendsFail(working, failed):
		f.reason += ", but its backends answer; those on the client's own node probably reply past the proxy, because " +
			"the bridge of " + node + " does not pass packets to netfilter"
		f.advice = []string{"on " + node + ", run `modprobe br_netfilter` and set net.bridge.bridge-nf-call-iptables=1; " +
			"if that is so already, check its Service proxy"}
	case e.untriedBackends > 0 && failed < len(e.observed.Tries):
		f.reason += fmt.Sprintf(": one of the %d backends that were not tried may be broken", e.untriedBackends)
		f.advice = []string{"probe single backends by their addresses, and check the Service proxy of " + node}
	default:
		f.reason += ", but its backends answer: the Service proxy of " + node + " probably does not forward it"
		f.advice = []string{"check that kube-proxy or its replacement runs on " + node + ", and read its log; for " +
			"minato, run `minato status` and `minato diff`"}
		if r.FrontendKind != "ClusterIP" {
			f.advice = append(f.advice, "check the firewalls and load balancers in front of this "+r.FrontendKind)
		}
	}
	return f
}

// onlySameNodeBackendsFail reports whether the Service may fail only for backends on the client's own node. There must
// be such a backend, and a successful connection or DNS lookup must show that the Service proxy works otherwise.
func (e *evaluator) onlySameNodeBackendsFail(working []backend, failed int) bool {
	onClientNode := func(b backend) bool { return b.Node == e.result.From.Node }
	allOnClientNode := !slices.ContainsFunc(working, func(b backend) bool { return !onClientNode(b) })
	proxyWorks := failed < len(e.observed.Tries) || (allOnClientNode && e.observed.Lookup.Outcome.isSuccess())
	return slices.ContainsFunc(working, onClientNode) && proxyWorks
}

// diagnoseBackendFailure explains why the backends in broken fail. If they fail in different ways, it prefers a
// refusal, whose cause is the easiest to determine.
func (e *evaluator) diagnoseBackendFailure(broken []backend) finding {
	b := broken[max(0, slices.IndexFunc(broken, func(b backend) bool { return b.Outcome == Refused }))]
	sameOutcome := slices.DeleteFunc(slices.Clone(broken), func(o backend) bool { return o.Outcome != b.Outcome })
	f := e.diagnoseUnreachable(sameOutcome)
	if b.Outcome == Refused {
		f = e.diagnoseRefusal(b)
		f.portClosed = b.sockets != nil && !b.isListening()
	}

	if b.Verdict != explain.Delivered && b.OnwardPath != "" && !f.causeObserved { // use the calculated cause
		f.reason = b.OnwardPath
		f.cause = e.result.Cause
		f.advice = e.result.Advice
	}

	// Build the subject of the sentence, such as "2 of 3 backends". subjectCount selects a singular or plural verb.
	subject := "backend " + b.Addr.String()
	subjectCount := 1
	total := len(e.backends)
	if e.untriedBackends > 0 && len(e.steps.Backends) == 0 {
		subject = b.Addr.String() // the client is outside the cluster, so no backend was probed directly
	} else if e.untriedBackends > 0 {
		subject = fmt.Sprintf("%d of %d tried backends", len(sameOutcome), total)
		subjectCount = len(sameOutcome)
	} else if total > 1 {
		subject = fmt.Sprintf("%d of %d backends", len(sameOutcome), total)
		subjectCount = len(sameOutcome)
	}

	if b.Addr == e.targetAddr() && len(e.backends) == 1 {
		subject = b.Addr.String()
	}

	f.cause = cmp.Or(f.cause, f.reason)
	f.verdict = b.Outcome.verdict()
	f.reason = subject + " " + describeFailure(b.Observation, subjectCount) + ": " + f.reason
	return f
}

// describeFailure returns the verb phrase for a failed connection, such as "times out", in the plural if n is more than
// 1.
func describeFailure(o Observation, n int) string {
	verbs := map[Outcome][2]string{
		Refused:     {"refuses", "refuse"},
		TimedOut:    {"times out", "time out"},
		Unreachable: {"is unreachable", "are unreachable"},
	}
	return verbs[o.Outcome][min(n-1, 1)]
}

func (b backend) displayName() string {
	return cmp.Or(model.PrefixIfNotEmpty("pod ", b.Pod), b.Addr.String())
}

// diagnoseSlowBackend explains a request that the proxy accepted but did not answer in time.
func (e *evaluator) diagnoseSlowBackend() finding {
	b := e.backends[0].displayName()
	timeout := "the proxy's timeout (ingress-nginx: annotation proxy-read-timeout)"
	if e.result.Gateway != nil {
		timeout = "`timeouts.request` of the route"
	}
	return finding{
		verdict: explain.Dropped,
		reason:  fmt.Sprintf("the request gets no answer within %v", HTTPTimeout),
		cause: fmt.Sprintf("%s waits for its backend, %s, which is slow or drops the packets; after its timeout, the "+
			"client gets error 504", e.result.ProxyName(), b),
		advice: []string{"read the log of " + b + "; if the program needs so long, raise " + timeout +
			e.textIfPoliciesMayBlock("; NetworkPolicies must let the proxy reach the backend")},
	}
}

func (b backend) isListening() bool {
	return slices.ContainsFunc(b.sockets, func(s netip.AddrPort) bool { return socketAccepts(s, b.Addr) })
}

// diagnoseRefusal explains why a backend refuses connections, using its listening sockets if they were read.
func (e *evaluator) diagnoseRefusal(b backend) finding {
	port := b.Addr.Port()
	where := "there"
	if b.Pod != "" {
		where = "in pod " + b.Pod
	}

	// Collect the sockets on the requested port, and up to 8 other ports that are not bound to loopback.
	var samePort []netip.AddrPort
	var otherPorts []string
	for _, s := range b.sockets {
		text := strconv.Itoa(int(s.Port()))
		if s.Port() == port {
			samePort = append(samePort, s)
		} else if !s.Addr().IsLoopback() && !slices.Contains(otherPorts, text) && len(otherPorts) < 8 {
			otherPorts = append(otherPorts, text)
		}
	}

	switch {
	// The sockets were not read, so this is a guess.
	case b.sockets == nil:
		return finding{
			reason: fmt.Sprintf("probably nothing listens at port %d %s, or only at 127.0.0.1", port, where),
			advice: []string{e.portAdvice(b, "the port of the program"), "let the program listen at all addresses"},
		}
	case b.isListening():
		return finding{
			reason: fmt.Sprintf("a program listens at port %d %s, so a filter on the way rejects the connection",
				port, where),
			advice: []string{"check " + e.textIfPoliciesMayBlock("the NetworkPolicies of the client and the backend, and ") +
				"the firewalls of the nodes and in the pod"},
		}
	// The application listens on the right port, but on the wrong address.
	case len(samePort) > 0:
		everywhere := "0.0.0.0"
		if b.Addr.Addr().Is6() {
			everywhere = "[::]"
		}
		return finding{
			causeObserved: true,
			wrongBindAddr: true,
			reason:        fmt.Sprintf("the program %s listens only at %s", where, joinTruncated(samePort)),
			advice:        []string{fmt.Sprintf("let the program listen at %s:%d", everywhere, port)},
		}
	case len(otherPorts) > 0:
		return finding{
			causeObserved: true,
			reason:        fmt.Sprintf("nothing listens at port %d %s, only at %s", port, where, joinWithAnd(otherPorts)),
			advice:        []string{e.portAdvice(b, "port "+strings.Join(otherPorts, " or "))},
		}
	}

	f := finding{
		causeObserved: true,
		reason:        fmt.Sprintf("nothing listens at port %d/%s %s", port, e.steps.Protocol, where),
		advice: []string{
			"read the pod's log; with a readinessProbe, it gets no connections until its program listens",
		},
	}
	if slices.ContainsFunc(e.backends, func(o backend) bool { return o.Outcome.isSuccess() }) {
		f.advice = append([]string{e.portAdvice(b, "the port of the program")}, f.advice...)
	}
	return f
}

// portAdvice tells the user how to send connections to a different port of a backend. to describes that port.
func (e *evaluator) portAdvice(b backend, to string) string {
	switch {
	case e.result.FrontendKind == "" && e.result.HTTP == nil:
		return "connect to " + to + ": no Service translates the port of this address"
	case slices.ContainsFunc(e.backends, func(o backend) bool { return o.Outcome.isSuccess() }):
		return fmt.Sprintf("other backends answer at port %d: make %s listen there too, or keep it out of the Service's "+
			"selector", b.Addr.Port(), cmp.Or(b.Pod, b.Addr.Addr().String()))
	}
	return "set the Service's targetPort to " + to
}

// diagnoseUnreachable explains why backends time out or are unreachable, by comparing the nodes of failing and working
// backends.
func (e *evaluator) diagnoseUnreachable(broken []backend) finding {
	clientNode := e.result.From.Node
	failing := map[string]bool{}
	working := map[string]bool{}
	for _, b := range broken {
		failing[b.Node] = true
	}

	nodeHasBoth := false // some node has both failing and working backends
	for _, b := range e.backends {
		// A refusal also proves that packets reach the node.
		if b.Outcome.isSuccess() || b.Outcome == Refused {
			working[b.Node] = true
			nodeHasBoth = nodeHasBoth || failing[b.Node]
		}
	}

	const policyAdvice = "check the NetworkPolicies of the client and the backends"
	networkAdvice := "check the pods of the network plugin, its routes and net.ipv4.ip_forward=1 on the nodes, and " +
		"that firewalls let the plugin's traffic pass between them"
	if e.result.Target.IsInstance { // `minato up` runs no CNI pods
		networkAdvice = "`minato status` shows the nodes, and the firewalls and routes that are in their way"
	}

	node := broken[0].Node
	switch {
	// A failing backend is on no known node, so it may be outside the cluster.
	case failing[""]:
		return finding{
			reason: "the machine is down, or a filter on the way drops the packets",
			advice: []string{"check the address and the firewalls on the way" +
				e.textIfPoliciesMayBlock(", and the egress NetworkPolicies of the client")},
		}
	// The network between the nodes is not to blame if other backends on the failing node answer, if the client is on the
	// failing node itself, or if the client is outside the cluster.
	case !e.policiesMayBlock() && (nodeHasBoth || failing[clientNode] || clientNode == ""):
		return finding{
			reason: "no NetworkPolicy blocks it, so a firewall probably drops the packets",
			advice: []string{"check the firewalls of the nodes and in the pod"},
		}
	case nodeHasBoth || failing[clientNode] || clientNode == "":
		return finding{reason: "a NetworkPolicy or a firewall probably drops the packets", advice: []string{policyAdvice}}
	case len(working) == 1 && working[clientNode]:
		return finding{
			reason: "only the backends on the client's node " + clientNode + " answer, so the pod network between " +
				"the nodes is probably broken",
			advice: []string{networkAdvice},
		}
	case len(working) > 0 && len(failing) == 1:
		return finding{
			reason: "backends on other nodes answer, so the pod network to " + node + " is probably broken",
			advice: []string{"check that " + node + " is up", networkAdvice},
		}
	}

	// Comparing the nodes has shown nothing, so only a general guess is left.
	if !e.policiesMayBlock() && e.result.Target.IsInstance {
		return finding{
			reason: "no NetworkPolicy blocks it, so a firewall or a route between the nodes probably drops the " +
				"packets",
			advice: []string{networkAdvice},
		}
	}
	if !e.policiesMayBlock() {
		return finding{
			reason: fmt.Sprintf("no NetworkPolicy applies, so the pod network from %s to %s is probably broken",
				clientNode, plural.Count(len(failing), "other node")),
			advice: []string{networkAdvice + " (for VXLAN, UDP port 8472 or 4789)",
				"a firewall may also block only this port, or the route of a VPN may cover the addresses of pods"},
		}
	}

	return finding{
		reason: fmt.Sprintf("a NetworkPolicy drops the packets, or the pod network from %s to %s is broken",
			clientNode, plural.Count(len(failing), "other node")),
		advice: []string{policyAdvice, "probe again from a pod on " + broken[0].Node + ": if that works, " + networkAdvice},
	}
}
