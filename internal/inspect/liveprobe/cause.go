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

// policiesMayBlock reports whether NetworkPolicies can be the cause of a failure. For `minato up`, the calculation
// knows their decisions; other engines may differ from it wherever a policy selects an end.
func (j *judge) policiesMayBlock() bool {
	undecided := func(d explain.PolicyDecision) bool { return d.Verdict != explain.PolicyAllowed }
	p := j.r.NetworkPolicies
	return j.r.NotChecked.Has(model.UncheckedPolicy) ||
		(p != nil && p.Enforced && (!j.r.Target.IsInstance || slices.ContainsFunc(p.Decisions, undecided)))
}

// ifPolicies returns a part of a sentence about NetworkPolicies, or nothing if they cannot be the cause.
func (j *judge) ifPolicies(text string) string {
	if j.policiesMayBlock() {
		return text
	}
	return ""
}

// nameFailure names the cause if the name does not resolve. rest is the verdict for the calculated address.
func (j *judge) nameFailure(rest finding) finding {
	f := finding{verdict: explain.NoSuchName}
	o := j.seen.Name
	outside := j.r.HTTP != nil || j.r.From.Kind != "pod"
	switch {
	case o.Outcome == NoAnswer:
		f.reason = "the client's DNS server does not answer"
		f.advice = []string{"`minato explain svc/kube-system/kube-dns:53 --protocol udp --probe`, with the same --from, " +
			"tests the way to the cluster's DNS" + j.ifPolicies("; a NetworkPolicy must allow egress to port 53")}
		if j.r.From.Kind != "pod" {
			f.advice = []string{"check the name servers of the machine"}
		}
	case outside:
		f.reason = "the client's DNS does not know " + j.steps.Name
		f.advice = []string{"add a DNS record for the name, or a line in the client's /etc/hosts"}
	default:
		f.reason = "the client's DNS does not know " + j.steps.Name
		f.advice = []string{"check the spelling, the pod's /etc/resolv.conf, the Corefile, and the log of the DNS pods"}
	}

	if o.Detail != "" {
		f.reason += " (" + o.Detail + ")"
	}

	if asked := o.server; asked.IsValid() && !asked.IsLinkLocalUnicast() &&
		len(j.r.Target.DNSServers) > 0 && !slices.Contains(j.r.Target.DNSServers, asked) {
		f.reason += ", which is not the cluster's DNS at " + few(j.r.Target.DNSServers)
		f.advice = []string{"set clusterDNS in the configuration of the kubelet on " + j.r.From.Node +
			", and create the pod again"}
	} else if rest.verdict == explain.Delivered && j.seen.Addr.IsValid() {
		f.reason += "; the address " + j.addr().String() + " works"
	} else if o.Outcome == NoAnswer && rest.verdict == explain.Dropped {
		// the queries most likely fail for the same reason
		f.reason = f.reason + ", and without the name, " + rest.reason
		f.advice = rest.advice
	}
	return f
}

// addressFailure names the cause if connections to the address fail, and no backend is known to be broken.
func (j *judge) addressFailure(o Observation, failed int) (f finding) {
	r := j.r
	f.verdict = o.Outcome.verdict()
	f.reason = j.addr().String() + " " + happened(o, 1)
	if failed < len(j.seen.Tries) {
		f.reason += fmt.Sprintf(" %d of %d times", failed, len(j.seen.Tries))
	}

	node := cmp.Or(r.Node, "the node")
	if r.Policy == "Local" && o.Outcome == TimedOut && !r.HasMultipleEntryNodes() && !r.Target.IsInstance && !r.UsesDSR() {
		defer func() {
			f.advice = append(f.advice, "with the policy Local, the proxy must know its node as "+node+" (--hostname-override)")
		}()
	}

	working := slices.DeleteFunc(slices.Clone(j.backends), func(b backend) bool { return !b.Outcome.works() })
	switch {
	case r.Target.IsInstance && (r.Kind != "" || r.HTTP != nil) && !j.elsewhere() && r.BGP == nil && j.untried == 0 &&
		!j.policiesMayBlock(): // it has no kube-proxy, no bridge and no cloud
		if len(working) > 0 && r.HTTP == nil {
			f.reason += ", but its backends answer: the Service proxy of " + node + " probably does not forward it"
		}
		f.advice = []string{"`minato status` and `minato diff` show what is wrong on " + node}
	case r.UsesDSR() && o.Outcome == TimedOut && !j.elsewhere():
		f.advice = []string{"check the firewalls on the way, and that switches and hypervisors let every node reply from " +
			j.addr().Addr().String() + "; if they do not, remove the annotation " + model.DSRAnnotation}
	case r.HTTP != nil && j.elsewhere():
		f.reason += ", so the request does not reach " + r.ProxyName()
		f.cause = fmt.Sprintf("%s resolves to %s, and %s is at %s", j.steps.Name, j.seen.Addr, r.ProxyName(), j.steps.Addr)
		f.advice = []string{"point " + j.steps.Name + " at " + j.steps.Addr.String() + ", in DNS or in /etc/hosts"}
	case r.HTTP != nil:
		f.reason += ", so the request does not reach " + r.ProxyName()
		f.advice = []string{"check that the Ingress controller runs and has this address, and the firewalls on the way"}
		if r.Gateway != nil {
			f.advice = []string{"check that the Gateway's proxies run and have this address, and the firewalls on the way"}
		}
	case r.Kind == "" || j.elsewhere():
		f.advice = []string{"check that a program listens there, and the firewalls on the way"}
		if r.Service == "" && r.Reason != "" && !j.elsewhere() {
			f.reason, f.advice = f.reason+"; "+r.Reason, slices.Concat(r.Advice, f.advice)
		}
	case r.From.Kind == "lan" && j.shortcut.Outcome.works():
		f.reason += fmt.Sprintf(", but %s on a node with a backend answers, so %s does not forward packets to other nodes",
			r.Target.AlternateNodePort, node)
		f.advice = []string{"on " + node + ", check the policy and the rules of the FORWARD chain, and " +
			"net.ipv4.ip_forward" + map[bool]string{false: "; also the pod of the network plugin"}[r.Target.IsInstance]}
	case r.From.Kind == "lan" && r.Target.IsInstance && r.BGP == nil:
		f.reason += ", so a firewall or a route is probably in the way"
		f.advice = []string{fmt.Sprintf("allow port %d/%s in the firewalls of %s and this machine; `minato status` shows "+
			"the firewalls and routes here", j.steps.Port, j.steps.Protocol, node)}
	case r.From.Kind == "lan" && r.Kind == "NodePort" && o.Outcome == TimedOut:
		f.reason += fmt.Sprintf(", also on a node with a backend, so a firewall probably blocks port %d", j.steps.Port)
		f.advice = []string{"allow the port in the cloud's firewall or security group, and in the nodes' own firewall",
			"if the nodes run in Docker or a VM (kind, minikube), publish the port; on the nodes, check the FORWARD chain"}
	case r.BGP != nil && !r.BGP.OnLAN:
		f.advice = []string{"check that this machine's packets pass the router, the router's routes for " +
			j.addr().Addr().String() + ", and each node to which they lead"}
	case r.From.Kind == "lan":
		f.advice = []string{"check the routes and firewalls between this machine and the nodes, and those of " + node}
	case len(working) == 0:
		f.advice = []string{"check the Service proxy of " + node +
			j.ifPolicies(", and the NetworkPolicies of the client and the backends")}
	case slices.ContainsFunc(working, func(b backend) bool { return b.Addr.Addr() == r.From.Addr }) &&
		r.From.Kind == "pod" && o.Outcome == TimedOut && (len(working) == 1 || failed < len(j.seen.Tries)):
		f.reason += ", but its backends answer; the client is one of them, and probably cannot reach itself this way"
		f.advice = []string{"turn on hairpin mode in the pod network of " + node}
	case r.From.Kind == "pod" && o.Outcome == TimedOut && j.onlyNeighboursFail(working, failed):
		f.reason += ", but its backends answer; those on the client's own node probably reply past the proxy, because " +
			"the bridge of " + node + " does not pass packets to netfilter"
		f.advice = []string{"on " + node + ", run `modprobe br_netfilter` and set net.bridge.bridge-nf-call-iptables=1; " +
			"if that is so already, check its Service proxy"}
	case j.untried > 0 && failed < len(j.seen.Tries):
		f.reason += fmt.Sprintf(": one of the %d backends that were not tried may be broken", j.untried)
		f.advice = []string{"probe single backends by their addresses, and check the Service proxy of " + node}
	default:
		f.reason += ", but its backends answer: the Service proxy of " + node + " probably does not forward it"
		f.advice = []string{"check that kube-proxy or its replacement runs on " + node + ", and read its log; for " +
			"minato, run `minato status` and `minato diff`"}
		if r.Kind != "ClusterIP" {
			f.advice = append(f.advice, "check the firewalls and load balancers in front of this "+r.Kind)
		}
	}
	return f
}

// onlyNeighboursFail reports whether the proxy works in general, as DNS or other connections show, and the failed
// connections may be those to backends on the client's node.
func (j *judge) onlyNeighboursFail(working []backend, failed int) bool {
	near := func(b backend) bool { return b.Node == j.r.From.Node }
	allNear := !slices.ContainsFunc(working, func(b backend) bool { return !near(b) })
	return slices.ContainsFunc(working, near) && (failed < len(j.seen.Tries) || (allNear && j.seen.Name.Outcome.works()))
}

// statusDoubt says what an HTTP status of the backend may mean, and what to change; empty for a usual one.
func (j *judge) statusDoubt() (doubt, advice string) {
	prefixed := j.r.NotChecked.Has(model.UncheckedPath)
	switch {
	case j.seen.RejectsHost:
		host := j.steps.URL.Hostname()
		return fmt.Sprintf("the program answers with status %d, because it does not accept the host %s", j.seen.Status,
			host), "add " + host + " to the allowed hosts in the program's settings"
	case j.seen.Status == 500 && len(j.backends) > 0:
		return "the request arrives, and the program itself probably answers with error 500",
			"read the log of " + j.backends[0].title()
	case j.r.HTTP == nil:
	case j.seen.Status == 404 && prefixed && j.r.Gateway != nil:
		return "the backend gets the whole path, with the prefix of the rule, and seems not to know it",
			"remove the prefix with a URLRewrite filter, or give the program that base path"
	case j.seen.Status == 404 && j.r.HTTP.RewrittenPath != "":
		return "the rule rewrites the path to " + j.r.HTTP.RewrittenPath + ", and the backend seems not to know that",
			"correct the rewrite in " + cmp.Or(j.r.Target.LastHop.Object, "the rule") + ", or let the program serve that path"
	// the proxy has the rule, so this is the program's own answer
	case j.seen.Status == 404 && j.r.Target.IsInstance && !prefixed:
	case j.seen.Status == 404 && j.r.Gateway != nil:
		return "either the backend does not know the path, or the Gateway does not have the route yet",
			"read the status of " + j.r.Gateway.Route
	case j.seen.Status == 404 && prefixed:
		return "the backend gets the whole path, with the prefix of the Ingress, and seems not to know it",
			"remove the prefix (ingress-nginx: annotation rewrite-target), or give the program that base path"
	case j.seen.Status == 404:
		return "either the backend does not know the path, or the controller has not taken the Ingress",
			"read the log of the controller"
	case j.seen.Status == 400 && j.seen.Expects == "" && j.r.Target.LastHop.Protocol != explain.TLS:
		return "a backend answers so if it expects TLS and gets plain HTTP", "tell the controller the backend's protocol"
	}
	return "", ""
}

// gatewayFailure names the cause if a proxy answers 502, 503 or 504.
func (j *judge) gatewayFailure(broken []backend) finding {
	f := finding{advice: []string{"read the logs of the proxy and the backend" +
		j.ifPolicies(", and check that NetworkPolicies let the proxy reach the backends")}}

	// Other failures of the client's own connections say nothing about those of the proxy.
	broken = slices.DeleteFunc(broken, func(b backend) bool { return b.Outcome != Refused })
	if len(broken) > 0 {
		f = j.backendFailure(broken)
		f.reason = ": " + f.reason
	} else if j.seen.Status == 503 && j.r.Verdict == explain.Delivered && j.seen.Sidecar == "" && len(j.backends) > 0 &&
		!slices.ContainsFunc(j.backends, func(b backend) bool { return b.Outcome.fails() }) && !j.policiesMayBlock() {
		return finding{
			verdict: explain.Refused,
			reason:  "the request gets HTTP status 503",
			cause:   "the backend probably sends the 503 itself, because " + j.r.ProxyName() + " has a ready one for this rule",
			advice: []string{"read the log of " + j.backends[0].title() +
				"; if it has no such request, read that of the proxy"},
		}
	}

	f.verdict, f.reason = explain.Refused, fmt.Sprintf("the proxy answers with HTTP status %d%s", j.seen.Status, f.reason)
	return f
}

// backendFailure names the cause if backends fail. It describes a refusal first, because its cause is best known.
func (j *judge) backendFailure(broken []backend) finding {
	b := broken[max(0, slices.IndexFunc(broken, func(b backend) bool { return b.Outcome == Refused }))]
	same := slices.DeleteFunc(slices.Clone(broken), func(o backend) bool { return o.Outcome != b.Outcome })
	f := j.silence(same)
	if b.Outcome == Refused {
		f = j.refusal(b)
	}

	if b.Verdict != explain.Delivered && b.OnwardPath != "" && !f.certain { // the calculation knows the cause
		f.reason = b.OnwardPath
		f.cause = j.r.Cause
		f.advice = j.r.Advice
	}

	who := "backend " + b.Addr.String()
	n := 1
	all := len(j.backends)
	if j.untried > 0 && len(j.steps.Backends) == 0 {
		who = b.Addr.String() // from outside, only a few backends were looked at
	} else if j.untried > 0 {
		who = fmt.Sprintf("%d of %d tried backends", len(same), all)
		n = len(same)
	} else if all > 1 {
		who = fmt.Sprintf("%d of %d backends", len(same), all)
		n = len(same)
	}

	if b.Addr == j.addr() && len(j.backends) == 1 {
		who = b.Addr.String()
	}

	f.cause = cmp.Or(f.cause, f.reason)
	f.verdict, f.reason = b.Outcome.verdict(), who+" "+happened(b.Observation, n)+": "+f.reason
	return f
}

// happened describes the failure of n targets.
func happened(o Observation, n int) string {
	verbs := map[Outcome][2]string{
		Refused:     {"refuses", "refuse"},
		TimedOut:    {"times out", "time out"},
		Unreachable: {"is unreachable", "are unreachable"},
	}
	return verbs[o.Outcome][min(n-1, 1)]
}

func (b backend) title() string {
	return cmp.Or(model.PrefixIfNotEmpty("pod ", b.Pod), b.Addr.String())
}

// lateBackend names the cause if a proxy has taken the request, and has given no answer in time.
func (j *judge) lateBackend() finding {
	b := j.backends[0].title()
	timeout := "the proxy's timeout (ingress-nginx: annotation proxy-read-timeout)"
	if j.r.Gateway != nil {
		timeout = "`timeouts.request` of the route"
	}
	return finding{
		verdict: explain.Dropped,
		reason:  fmt.Sprintf("the request gets no answer within %v", HTTPTimeout),
		cause: fmt.Sprintf("%s waits for its backend, %s, which is slow or drops the packets; after its timeout, the "+
			"client gets error 504", j.r.ProxyName(), b),
		advice: []string{"read the log of " + b + "; if the program needs so long, raise " + timeout +
			j.ifPolicies("; NetworkPolicies must let the proxy reach the backend")},
	}
}

func (b backend) listens() bool {
	return slices.ContainsFunc(b.sockets, func(s netip.AddrPort) bool { return accepts(s, b.Addr) })
}

// refusal says why a backend refuses.
func (j *judge) refusal(b backend) finding {
	port := b.Addr.Port()
	where := "there"
	if b.Pod != "" {
		where = "in pod " + b.Pod
	}

	var samePort []netip.AddrPort
	var ports []string
	for _, s := range b.sockets {
		text := strconv.Itoa(int(s.Port()))
		if s.Port() == port {
			samePort = append(samePort, s)
		} else if !s.Addr().IsLoopback() && !slices.Contains(ports, text) && len(ports) < 8 {
			ports = append(ports, text)
		}
	}

	switch {
	case b.sockets == nil:
		return finding{
			reason: fmt.Sprintf("probably nothing listens at port %d %s, or only at 127.0.0.1", port, where),
			advice: []string{j.changePort(b, "the port of the program"), "let the program listen at all addresses"},
		}
	case b.listens():
		return finding{
			reason: fmt.Sprintf("a program listens at port %d %s, so a filter on the way rejects the connection",
				port, where),
			advice: []string{"check " + j.ifPolicies("the NetworkPolicies of the client and the backend, and ") +
				"the firewalls of the nodes and in the pod"},
		}
	case len(samePort) > 0:
		everywhere := map[bool]string{false: "0.0.0.0", true: "[::]"}[b.Addr.Addr().Is6()]
		return finding{
			certain: true,
			local:   true,
			reason:  fmt.Sprintf("the program %s listens only at %s", where, few(samePort)),
			advice:  []string{fmt.Sprintf("let the program listen at %s:%d", everywhere, port)},
		}
	case len(ports) > 0:
		return finding{
			certain: true,
			reason:  fmt.Sprintf("nothing listens at port %d %s, only at %s", port, where, list(ports)),
			advice:  []string{j.changePort(b, "port "+strings.Join(ports, " or "))},
		}
	}

	f := finding{
		certain: true,
		reason:  fmt.Sprintf("nothing listens at port %d/%s %s", port, j.steps.Protocol, where),
		advice:  []string{"read the pod's log; with a readinessProbe, it gets no connections until its program listens"},
	}
	if slices.ContainsFunc(j.backends, func(o backend) bool { return o.Outcome.works() }) {
		f.advice = append([]string{j.changePort(b, "the port of the program")}, f.advice...)
	}
	return f
}

// changePort says how to lead connections to another port of a backend.
func (j *judge) changePort(b backend, to string) string {
	switch {
	case j.r.Kind == "" && j.r.HTTP == nil:
		return "connect to " + to + ": no Service translates the port of this address"
	case slices.ContainsFunc(j.backends, func(o backend) bool { return o.Outcome.works() }):
		return fmt.Sprintf("other backends answer at port %d: make %s listen there too, or keep it out of the Service's "+
			"selector", b.Addr.Port(), cmp.Or(b.Pod, b.Addr.Addr().String()))
	}
	return "set the Service's targetPort to " + to
}

// silence says why backends time out or are unreachable, by the nodes on which they are.
func (j *judge) silence(broken []backend) finding {
	own := j.r.From.Node
	failing := map[string]bool{}
	working := map[string]bool{}
	for _, b := range broken {
		failing[b.Node] = true
	}

	mixed := false // a node has backends of both kinds
	for _, b := range j.backends {
		if b.Outcome.works() || b.Outcome == Refused {
			working[b.Node], mixed = true, mixed || failing[b.Node]
		}
	}

	const policies = "check the NetworkPolicies of the client and the backends"
	network := "check the pods of the network plugin, its routes and net.ipv4.ip_forward=1 on the nodes, and " +
		"that firewalls let the plugin's traffic pass between them"
	if j.r.Target.IsInstance { // it has no plugin in pods
		network = "`minato status` shows the nodes, and the firewalls and routes that are in their way"
	}

	switch node := broken[0].Node; {
	case failing[""]:
		return finding{
			reason: "the machine is down, or a filter on the way drops the packets",
			advice: []string{"check the address and the firewalls on the way" +
				j.ifPolicies(", and the egress NetworkPolicies of the client")},
		}
	case !j.policiesMayBlock() && (mixed || failing[own] || own == ""):
		return finding{
			reason: "no NetworkPolicy blocks it, so a firewall probably drops the packets",
			advice: []string{"check the firewalls of the nodes and in the pod"},
		}
	case mixed || failing[own] || own == "":
		return finding{reason: "a NetworkPolicy or a firewall probably drops the packets", advice: []string{policies}}
	case len(working) == 1 && working[own]:
		return finding{
			reason: "only the backends on the client's node " + own + " answer, so the pod network between " +
				"the nodes is probably broken",
			advice: []string{network},
		}
	case len(working) > 0 && len(failing) == 1:
		return finding{
			reason: "backends on other nodes answer, so the pod network to " + node + " is probably broken",
			advice: []string{"check that " + node + " is up", network},
		}
	}

	if !j.policiesMayBlock() && j.r.Target.IsInstance {
		return finding{
			reason: "no NetworkPolicy blocks it, so a firewall or a route between the nodes probably drops the " +
				"packets",
			advice: []string{network},
		}
	} else if !j.policiesMayBlock() {
		return finding{
			reason: fmt.Sprintf("no NetworkPolicy applies, so the pod network from %s to %s is probably broken",
				own, plural.Count(len(failing), "other node")),
			advice: []string{network + " (for VXLAN, UDP port 8472 or 4789)",
				"a firewall may also block only this port, or the route of a VPN may cover the addresses of pods"},
		}
	}

	return finding{
		reason: fmt.Sprintf("a NetworkPolicy drops the packets, or the pod network from %s to %s is broken",
			own, plural.Count(len(failing), "other node")),
		advice: []string{policies, "probe again from a pod on " + broken[0].Node + ": if that works, " + network},
	}
}
