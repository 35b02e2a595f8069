//go:build linux

// Package rules describes the nftables table that implements the plan on a node: its sets, its rules, and the meaning
// of the elements in its sets. It builds netlink messages, but does not send them.
//
// There are only a few rules, and they are static. They look packets up in maps, and only the elements of the maps
// change:
//
//	svc    address and port   -> pool and class (the number of slots, and the session affinity timeout)
//	class  class              -> the class's chain, which picks a random slot number
//	slot   pool and number    -> endpoint
//	ep     endpoint           -> address and port for DNAT
//
// Each rule loads everything that it needs, because it must not read the registers of the previous rule. The table
// below shows the registers for IPv4, in the order in which a class's rule fills them. A dash is the unused first word
// of a map's data.
//
//	                         R0     R1     R2     R3        R4    R5   R6    R7       R8        R9
//	loadFrontendKey          -      scope  addr   protocol  port
//	lookupPool                                                    -    pool  slots    affinity
//	forwardToRandomEndpoint                                            pool  random   -         endpoint
//	countForPool                                                       pool  verdict
//	countAndForward          addr   port
//
// With session affinity, R7 holds the client's address, right after the pool, and R9 the client's previous endpoint. To
// look up a new endpoint, the rules use a copy of the pool in R12 and a random number in R13. An IPv6 address takes
// four registers instead of one, so all later registers move up by three. The copy of the pool and the random number
// are then in R3 and R4.
package rules

import (
	"fmt"
	"hash/fnv"
	"slices"

	"minato/internal/model"
	"minato/internal/sys/nfnl"
)

// The names of the static chains. In addition, each class has a chain of its own.
const (
	chainPrerouting         = "prerouting"
	chainOutput             = "output"
	chainForward            = "forward"
	chainPostrouting        = "postrouting"
	chainLocalOrigin        = "own"      // handles the node's own connections to frontends
	chainFrontend           = "frontend" // handles all connections to frontends
	chainUnmatchedServiceIP = "vip"      // handles packets to a Service CIDR that match no frontend
	chainChooseSNAT         = "source"
	chainReject             = "reject"
	chainDrop               = "drop"
	chainCountRefused       = "count-refused" // counts a connection, then goes to chainReject
	chainCountDropped       = "count-dropped" // counts a connection, then goes to chainDrop
)

// Table generates the rules of one nftables table. The rules contain no addresses or ports of Services, so they never
// change: the elements of the maps decide what happens to a packet.
type Table struct {
	*Family
	Name string
	// MaxAffinityClients is the number of clients that session affinity can remember.
	MaxAffinityClients int
	// NodePortsOnAllAddrs adds the rules that serve NodePorts on any local address. Such NodePorts are stored under the
	// address 0.0.0.0 or ::.
	NodePortsOnAllAddrs bool
	// ConntrackLiberal omits the rules that drop invalid packets, as kube-proxy does with nf_conntrack_tcp_be_liberal.
	ConntrackLiberal bool
	// NoNumgen and NoFib select the rules for a kernel that lacks the numgen or fib expression. With NoFib,
	// NodePortAddrSet must contain only the machine's own addresses.
	NoNumgen, NoFib bool
}

// AdaptToKernel probes the kernel for the numgen and fib expressions, and returns a copy of t that avoids missing ones.
func (t Table) AdaptToKernel(kernel *nfnl.Conn) Table {
	t.NoNumgen = kernel.LacksExpr(t.ID, nfnl.Random(2, nfnl.R(0)))
	t.NoFib = t.NodePortsOnAllAddrs && kernel.LacksFIB(t.ID)
	return t
}

// Chains returns the static chains of the table.
func (t Table) Chains() []nfnl.Chain {
	regular := func(name string) nfnl.Chain { return nfnl.Chain{Family: t.ID, Table: t.Name, Name: name} }
	base := func(name, typ string, hook nfnl.Hook, priority int32) nfnl.Chain {
		return nfnl.Chain{Family: t.ID, Table: t.Name, Name: name, Type: typ, Hook: hook, Priority: priority}
	}

	return []nfnl.Chain{
		regular(chainReject),
		regular(chainDrop),
		regular(chainCountRefused),
		regular(chainCountDropped),
		regular(chainUnmatchedServiceIP),
		regular(chainChooseSNAT),
		regular(chainFrontend),
		regular(chainLocalOrigin),
		base(chainPrerouting, "nat", nfnl.Prerouting, nfnl.PriorityServices),
		base(chainOutput, "nat", nfnl.Output, nfnl.PriorityServices),
		base(chainForward, "filter", nfnl.Forward, nfnl.PriorityFilter),
		base(chainPostrouting, "nat", nfnl.Postrouting, nfnl.PrioritySNAT),
	}
}

func (t Table) newRule(chain, comment string, parts ...[]nfnl.Expr) nfnl.Rule {
	rule := nfnl.Rule{Family: t.ID, Table: t.Name, Chain: chain, Comment: comment}
	for _, part := range parts {
		rule.Exprs = append(rule.Exprs, part...)
	}
	return rule
}

// exprs is shorthand for a slice literal of expressions.
func exprs(e ...nfnl.Expr) []nfnl.Expr { return e }

// countedVerdict counts the packet and issues a verdict. chain is the target of a goto, and otherwise empty.
func countedVerdict(code nfnl.VerdictCode, chain string) []nfnl.Expr {
	return exprs(nfnl.Counter(), nfnl.ImmediateVerdict(nfnl.Verdict{Code: code, Chain: chain}))
}

func goTo(chain string) []nfnl.Expr {
	return exprs(nfnl.ImmediateVerdict(nfnl.Verdict{Code: nfnl.Goto, Chain: chain}))
}

func returnFromChain() []nfnl.Expr {
	return exprs(nfnl.ImmediateVerdict(nfnl.Verdict{Code: nfnl.Return}))
}

func (f *Family) matchDestAddrIn(set SetName) []nfnl.Expr {
	return exprs(f.loadAddr(f.daddrOffset, 0), nfnl.Lookup(set, nfnl.R(0)))
}

// StaticRules returns the rules of all chains except the class chains.
func (t Table) StaticRules() []nfnl.Rule {
	return slices.Concat(
		t.rejectAndDropRules(),
		t.countingRules(chainCountRefused, model.Reject, chainReject),
		t.countingRules(chainCountDropped, model.Drop, chainDrop),
		t.unmatchedServiceIPRules(),
		t.frontendRules(),
		t.localOriginRules(),
		t.dnatBaseChainRules(chainPrerouting, chainFrontend),
		t.dnatBaseChainRules(chainOutput, chainLocalOrigin),
		t.forwardRules(),
		t.postroutingRules(),
	)
}

func (t Table) rejectAndDropRules() []nfnl.Rule {
	isTCP := matchProtocol(nfnl.Equal, byte(model.TCP))
	return []nfnl.Rule{
		t.newRule(chainReject, "TCP", isTCP, exprs(nfnl.Counter(), nfnl.RejectReset())),
		t.newRule(chainReject, "others", exprs(nfnl.Counter(), nfnl.RejectPortUnreachable(t.ID))),
		t.newRule(chainDrop, "all", countedVerdict(nfnl.Drop, "")),
	}
}

// unmatchedServiceIPRules returns the rules for packets to the Service CIDRs that match no frontend.
func (t Table) unmatchedServiceIPRules() []nfnl.Rule {
	return []nfnl.Rule{
		t.newRule(chainUnmatchedServiceIP, "answered by others", t.matchDestAddrIn(PassthroughIPSet),
			countedVerdict(nfnl.Return, "")),
		t.newRule(chainUnmatchedServiceIP, "no such port", t.matchDestAddrIn(ClusterIPSet),
			countedVerdict(nfnl.Goto, chainReject)),
		t.newRule(chainUnmatchedServiceIP, "no such Service", countedVerdict(nfnl.Drop, "")),
	}
}

// forwardRules returns the rules that drop invalid TCP packets, and packets to unused ports of LoadBalancer IPs.
//
// Invalid packets are dropped only if they belong to a pod or a local endpoint. For traffic between other machines the
// node may see just one direction, so conntrack cannot judge it.
func (t Table) forwardRules() []nfnl.Rule {
	drop := countedVerdict(nfnl.Drop, "")

	var rules []nfnl.Rule
	if !t.ConntrackLiberal {
		fromPod := append(t.loadScope(), nfnl.Cmp(nfnl.Equal, nfnl.R(regFrontendKey), nfnl.NativeU32(uint32(model.Inside))))
		toPod := t.matchScopeInside(t.daddrOffset)
		// HairpinSet holds each local endpoint as a pair of equal addresses, so load the source twice.
		fromEndpoint := exprs(
			t.loadAddr(t.saddrOffset, 0),
			t.loadAddr(t.saddrOffset, t.addrWords),
			nfnl.Lookup(HairpinSet, nfnl.R(0)),
		)
		for _, match := range [][]nfnl.Expr{fromPod, toPod, fromEndpoint} {
			rules = append(rules, t.newRule(chainForward, invalidPacketRuleComment, matchInvalidTCP(), match, drop))
		}
	}

	return append(rules, t.newRule(chainForward, "no such port of a load balancer",
		t.matchDestAddrIn(LoadBalancerIPSet), drop))
}

// dnatBaseChainRules returns the rules of a base chain that performs DNAT. If a connection's destination is a frontend,
// the rules go to targetChain. They also handle other packets to the Service CIDRs, and pings to LoadBalancer IPs.
func (t Table) dnatBaseChainRules(chain, targetChain string) []nfnl.Rule {
	var rules []nfnl.Rule
	add := func(comment string, parts ...[]nfnl.Expr) {
		rules = append(rules, t.newRule(chain, comment, parts...))
	}
	loadDaddr := t.loadAddr(t.daddrOffset, 0)

	if t.NodePortsOnAllAddrs {
		// NodePorts are stored under 0.0.0.0 or ::. Skip packets that really have this destination, because they would match
		// a NodePort on any interface.
		isUnspecified := exprs(loadDaddr, nfnl.Cmp(nfnl.Equal, nfnl.R(0), make([]byte, t.addrLen)))
		add("unspecified address", isUnspecified, returnFromChain())
	}

	// Each frontend is stored twice, for clients inside and outside the cluster. Either entry proves that it exists.
	add("frontend", loadScopeOutside(), t.loadDestination(t.loadDestAddr()), exprs(t.lookupFrontend()), goTo(targetChain))
	if t.NodePortsOnAllAddrs {
		add("NodePort", loadScopeOutside(), t.matchNodePort(), goTo(targetChain))
	}

	add("rest of the service range", t.gotoIfInServiceCIDRs())
	add(pingRuleComment, t.answerPing(loadDaddr))
	return rules
}

// frontendRules returns the rules that mark a connection for masquerading, and send it to the chain of its class.
func (t Table) frontendRules() []nfnl.Rule {
	var rules []nfnl.Rule
	add := func(comment string, parts ...[]nfnl.Expr) {
		rules = append(rules, t.newRule(chainFrontend, comment, parts...))
	}

	// The lookup in FrontendMap leaves the class in the registers after the pool ID.
	classRegister := t.poolRegister() + 1
	for _, loadKey := range t.frontendKeyLoaders() {
		add("masquerade", loadKey, exprs(nfnl.Lookup(MasqueradeSet, nfnl.R(regFrontendKey))),
			setMasqueradeMark(MasqueradeMark))
		add("to its class", loadKey, exprs(t.lookupFrontend(), nfnl.LookupVerdict(ClassChainMap, classRegister)))
	}
	// The frontend exists, but its class has no chain. Drop the packet instead of letting it pass without DNAT.
	for _, loadKey := range t.frontendKeyLoaders() {
		add("without a class", loadKey, exprs(t.lookupFrontend()), countedVerdict(nfnl.Drop, ""))
	}

	// The frontend exists for clients outside the cluster, but not for this client. This can happen after a restart, when
	// the inside and outside entries of a removed frontend are deleted separately.
	add("no longer a frontend", setMasqueradeMark(0), t.gotoIfInServiceCIDRs())
	return rules
}

// gotoIfInServiceCIDRs sends packets whose destination is in the Service CIDRs to chainUnmatchedServiceIP.
func (f *Family) gotoIfInServiceCIDRs() []nfnl.Expr {
	return append(f.matchDestAddrIn(ServiceCIDRSet), countedVerdict(nfnl.Goto, chainUnmatchedServiceIP)...)
}

// invalidPacketRuleComment identifies the rules that drop invalid packets, so that CountConnections can skip them.
const invalidPacketRuleComment = "not in order"

// matchInvalidTCP matches TCP packets that conntrack does not recognize as part of a connection. Conntrack does not
// translate such a packet, so the client would see a reply from an unknown address and reset the connection
// (kubernetes/kubernetes#74839).
func matchInvalidTCP() []nfnl.Expr {
	isInvalid := nfnl.MatchBits(nfnl.Ct(nfnl.CtState, nfnl.R(0)), nfnl.CtStateInvalid, nfnl.NotEqual)
	return append(isInvalid, matchProtocol(nfnl.Equal, byte(model.TCP))...)
}

// pingRuleComment identifies the rule that answers pings, so that CountConnections can skip it.
const pingRuleComment = "ping"

// answerPing DNATs echo requests for a LoadBalancer IP to the node's own address, so that the node answers them.
// loadDaddr must load the destination address into register 0.
func (f *Family) answerPing(loadDaddr nfnl.Expr) []nfnl.Expr {
	return append(matchProtocol(nfnl.Equal, f.icmpProtocol),
		nfnl.Payload(nfnl.TransportHeader, 0, 1, nfnl.R(0)),
		nfnl.Cmp(nfnl.Equal, nfnl.R(0), []byte{f.echoRequestType}),
		loadDaddr,
		nfnl.Lookup(LoadBalancerIPSet, nfnl.R(0)),
		nfnl.Immediate(nfnl.R(0), nfnl.NativeU32(keyNodeAddr)),
		nfnl.LookupMap(NodeAddrMap, nfnl.R(0), nfnl.R(f.addrWords)),
		nfnl.Counter(),
		nfnl.DNATAddr(f.ID, nfnl.R(f.addrWords)),
	)
}

// Install adds the table with all its static content to the batch. If the table already exists with the same
// VersionHash, Install restores its chains and rules, and leaves its elements alone.
func (t Table) Install(b *nfnl.Batch) {
	b.AddTable(nfnl.Table{Family: t.ID, Name: t.Name, Comment: t.VersionHash()})
	t.addStaticContent(b)
}

// addStaticContent adds the sets, the static chains with their rules, and the FallbackCounter.
func (t Table) addStaticContent(b *nfnl.Batch) {
	t.addRules(b)
	b.AddElements(t.ID, t.Name, PoolCounterSet, nfnl.Element{CatchAll: true})
}

// addRules adds the sets, and the static chains with their rules.
func (t Table) addRules(b *nfnl.Batch) {
	for _, set := range t.setDefinitions() {
		b.AddSet(set)
	}

	// Create all chains before any rule jumps to one. Flush them, because they may exist already.
	for _, chain := range t.Chains() {
		b.AddChain(chain)
	}
	for _, chain := range t.Chains() {
		b.FlushChain(t.ID, t.Name, chain.Name)
	}
	for _, rule := range t.StaticRules() {
		b.AddRule(rule)
	}

	for _, class := range []Class{RejectClass, DropClass} {
		t.AddClass(b, class)
	}
}

// AddSampleClasses adds one class of each kind. Together with Install, this covers every kind of rule that a table can
// have.
func (t Table) AddSampleClasses(b *nfnl.Batch) {
	samples := []Class{
		{SlotCount: 1},
		{SlotCount: 1, AffinitySeconds: 1},
		{SlotCount: 1, HasSourceRanges: true},
		{SlotCount: 1, HasSourceRanges: true, AdmitsCluster: true},
		{SlotCount: 1, NoBackendFraction: 1},
	}
	for _, class := range samples {
		t.AddClass(b, class)
	}
}

// VersionHash returns a hash of the sets and rules, which identifies their version. It is stored as the table's
// comment.
func (t Table) VersionHash() string {
	b := nfnl.NewBatch()
	t.addStaticContent(b)
	t.AddSampleClasses(b)

	h := fnv.New64a()
	for m := range b.Messages() {
		h.Write(m.Body)
	}
	return fmt.Sprintf("minato services, rules %016x", h.Sum64())
}
