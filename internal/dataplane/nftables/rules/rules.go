//go:build linux

// Package rules describes the nftables table that holds the plan on a node: its sets, its rules, and the meaning of the
// elements in its sets. It builds netlink messages, but sends none.
//
// There are only a few rules, and they are static. They look packets up in maps, and only the elements of the maps
// change:
//
//	svc    address and port   -> pool, and a class: how many slots there are, and how long clients keep theirs
//	class  class              -> the chain of rules of that class, which chooses a number below the number of slots
//	slot   pool and number    -> endpoint
//	ep     endpoint           -> address and port, to which the connection is translated
//
// A rule loads everything that it needs, because it must not read the registers of the rule before it. The table shows
// the registers for IPv4, in the order in which a rule of a class fills them. A dash is the unused first word of a
// map's data.
//
//	                R0     R1     R2     R3        R4    R5   R6    R7         R8        R9
//	key             -      scope  addr   protocol  port
//	pool                                                 -    pool  endpoints  affinity
//	random                                                    pool  random     -         endpoint
//	counted                                                   pool  verdict
//	forward         addr   port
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

// The chains that do not depend on any Service. The class chains are created in addition.
const (
	chainPrerouting  = "prerouting"
	chainOutput      = "output"
	chainForward     = "forward"
	chainPostrouting = "postrouting"
	chainLocalOrigin = "own"      // connections to frontends that start on the node
	chainFrontend    = "frontend" // all connections to frontends
	chainVIP         = "vip"
	chainSource      = "source"
	chainReject      = "reject"
	chainDrop        = "drop"
	chainRefused     = "count-refused" // connections refused for a Service; chainReject also refuses others
	chainDropped     = "count-dropped"
)

// Table writes the rules of one table. The rules contain no addresses and no ports of Services, so they never change:
// the elements of the maps decide what happens to a packet.
type Table struct {
	*Family
	Name               string
	MaxAffinityClients int // limit of clients that session affinity remembers
	// NodePortsOnAllAddrs adds the rules for frontends with the unspecified address.
	NodePortsOnAllAddrs bool
	// ConntrackLiberal leaves out the rules that drop invalid packets, as kube-proxy does with
	// nf_conntrack_tcp_be_liberal.
	ConntrackLiberal bool
	// NoNumgen and NoFib choose the rules for a kernel without these expressions. With NoFib, SetNodePorts must have only
	// addresses of the machine.
	NoNumgen, NoFib bool
}

// AdaptToKernel returns the table with the rules that a kernel can run.
func (t Table) AdaptToKernel(kernel *nfnl.Conn) Table {
	t.NoNumgen, t.NoFib = kernel.LacksExpr(t.ID, nfnl.Random(2, nfnl.R(0))), t.NodePortsOnAllAddrs && kernel.LacksFIB(t.ID)
	return t
}

func (t Table) Chains() []nfnl.Chain {
	base := func(name, typ string, hook nfnl.Hook, priority int32) nfnl.Chain {
		return nfnl.Chain{Family: t.ID, Table: t.Name, Name: name, Type: typ, Hook: hook, Priority: priority}
	}
	plain := func(name string) nfnl.Chain { return nfnl.Chain{Family: t.ID, Table: t.Name, Name: name} }
	return []nfnl.Chain{
		plain(chainReject), plain(chainDrop), plain(chainRefused), plain(chainDropped), plain(chainVIP), plain(chainSource),
		plain(chainFrontend), plain(chainLocalOrigin),
		base(chainPrerouting, "nat", nfnl.Prerouting, nfnl.PriorityServices),
		base(chainOutput, "nat", nfnl.Output, nfnl.PriorityServices),
		base(chainForward, "filter", nfnl.Forward, nfnl.PriorityFilter),
		base(chainPostrouting, "nat", nfnl.Postrouting, nfnl.PrioritySNAT),
	}
}

func (t Table) newRule(chain, comment string, parts ...[]nfnl.Expr) nfnl.Rule {
	rule := nfnl.Rule{Family: t.ID, Table: t.Name, Chain: chain, Comment: comment}
	for _, p := range parts {
		rule.Exprs = append(rule.Exprs, p...)
	}
	return rule
}

func exprs(e ...nfnl.Expr) []nfnl.Expr { return e }

func countedVerdict(code nfnl.VerdictCode, chain string) []nfnl.Expr {
	return exprs(nfnl.Counter(), nfnl.ImmediateVerdict(nfnl.Verdict{Code: code, Chain: chain}))
}

// StaticRules returns the rules of all chains except the class chains.
func (t Table) StaticRules() []nfnl.Rule {
	var out []nfnl.Rule
	add := func(chain, comment string, parts ...[]nfnl.Expr) {
		out = append(out, t.newRule(chain, comment, parts...))
	}

	add(chainReject, "TCP", exprs(nfnl.Meta(nfnl.MetaL4Proto, nfnl.R(0)),
		nfnl.Cmp(nfnl.Equal, nfnl.R(0), []byte{byte(model.TCP)}),
		nfnl.Counter(), nfnl.RejectReset()))
	add(chainReject, "others", exprs(nfnl.Counter(), nfnl.RejectPortUnreachable(t.ID)))
	add(chainDrop, "all", countedVerdict(nfnl.Drop, ""))
	for verdict, to := range []string{model.Reject: chainReject, model.Drop: chainDrop} {
		if to != "" {
			out = append(out, t.countingRules(model.Verdict(verdict), to)...)
		}
	}

	daddr := t.loadAddr(t.daddrOffset, 0)
	add(chainVIP, "answered by others", exprs(daddr, nfnl.Lookup(SetPassthrough, nfnl.R(0))), countedVerdict(nfnl.Return, ""))
	add(chainVIP, "no such port", exprs(daddr, nfnl.Lookup(SetVIP, nfnl.R(0))), countedVerdict(nfnl.Goto, chainReject))
	add(chainVIP, "no such Service", countedVerdict(nfnl.Drop, ""))
	out = slices.Concat(out, t.frontendRules(), t.localOriginRules(),
		t.entryRules(chainPrerouting, chainFrontend), t.entryRules(chainOutput, chainLocalOrigin))
	endpoint := exprs(t.loadAddr(t.saddrOffset, 0), t.loadAddr(t.saddrOffset, t.addrWords), nfnl.Lookup(SetHairpin, nfnl.R(0)))
	fromPod := append(t.loadScope(), nfnl.Cmp(nfnl.Equal, nfnl.R(regKey), nfnl.NativeU32(uint32(model.Inside))))
	for _, pod := range [][]nfnl.Expr{fromPod, t.matchInside(t.daddrOffset), endpoint} {
		if !t.ConntrackLiberal {
			add(chainForward, commentInvalid, matchInvalidTCP(), pod, countedVerdict(nfnl.Drop, ""))
		}
	}

	add(chainForward, "no such port of a load balancer", exprs(daddr, nfnl.Lookup(SetLB, nfnl.R(0))),
		countedVerdict(nfnl.Drop, ""))
	return append(out, t.postroutingRules()...)
}

// entryRules returns the rules of a base chain that translates. They send connections to frontends to the chain next. Each
// frontend is in svc with both scopes, so these rules need not look up the packet's scope.
func (t Table) entryRules(chain, next string) (out []nfnl.Rule) {
	add := func(comment string, parts ...[]nfnl.Expr) { out = append(out, t.newRule(chain, comment, parts...)) }
	daddr := t.loadAddr(t.daddrOffset, 0)
	if t.NodePortsOnAllAddrs { // such a packet would match the key of a NodePort, at any link
		add("unspecified address", exprs(daddr, nfnl.Cmp(nfnl.Equal, nfnl.R(0), make([]byte, t.addrLen)),
			nfnl.ImmediateVerdict(nfnl.Verdict{Code: nfnl.Return})))
	}
	add("frontend", loadScopeOutside(), t.loadDestination(t.loadDestAddr()), exprs(t.lookupService()), goTo(next))
	if t.NodePortsOnAllAddrs {
		add("NodePort", loadScopeOutside(), t.matchNodePort(), goTo(next))
	}
	add("rest of the service range", t.dispatchServiceCIDRs())
	add(commentPing, t.answerPing(daddr))
	return out
}

// frontendRules returns the rules that mark a connection for masquerading, and send it to the chain of its class.
func (t Table) frontendRules() (out []nfnl.Rule) {
	svc := nfnl.R(t.regAfterKey())
	for _, key := range t.keyLoaders() {
		out = append(out,
			t.newRule(chainFrontend, "masquerade", key, exprs(nfnl.Lookup(SetMasquerade, nfnl.R(regKey))), setMasqueradeMark(MasqueradeMark)),
			t.newRule(chainFrontend, "to its class", key,
				exprs(t.lookupService(), nfnl.LookupVerdict(SetClass, svc+2))))
	}
	for _, key := range t.keyLoaders() {
		out = append(out,
			t.newRule(chainFrontend, "without a class", key, exprs(t.lookupService()), countedVerdict(nfnl.Drop, "")))
	}
	// After a restart, the two scopes of a removed frontend may be deleted one after the other.
	return append(out, t.newRule(chainFrontend, "no longer a frontend", setMasqueradeMark(0), t.dispatchServiceCIDRs()))
}

// dispatchServiceCIDRs sends packets to the Service ranges to chainVIP.
func (f *Family) dispatchServiceCIDRs() []nfnl.Expr {
	return append(exprs(f.loadAddr(f.daddrOffset, 0), nfnl.Lookup(SetServiceCIDRs, nfnl.R(0))), countedVerdict(nfnl.Goto, chainVIP)...)
}

// commentInvalid marks the rules that count single packets instead of connections.
const commentInvalid = "not in order"

// matchInvalidTCP matches TCP packets that conntrack does not recognize as part of a connection. Conntrack does not translate
// such a packet, and a client would reset the connection because the reply comes from an unknown address
// (kubernetes/kubernetes#74839). Only packets of pods and of this node's endpoints are dropped: of other machines'
// connections, this node may see only one direction.
func matchInvalidTCP() []nfnl.Expr {
	return append(nfnl.MatchBits(nfnl.Ct(nfnl.CtState, nfnl.R(0)), nfnl.CtStateInvalid, nfnl.NotEqual),
		nfnl.Meta(nfnl.MetaL4Proto, nfnl.R(0)), nfnl.Cmp(nfnl.Equal, nfnl.R(0), []byte{byte(model.TCP)}))
}

// commentPing marks the rule that counts pings, which are not connections.
const commentPing = "ping"

// answerPing lets the node answer echo requests to the address of a load balancer.
func (f *Family) answerPing(daddr nfnl.Expr) []nfnl.Expr {
	return exprs(
		nfnl.Meta(nfnl.MetaL4Proto, nfnl.R(0)), nfnl.Cmp(nfnl.Equal, nfnl.R(0), []byte{f.icmpProtocol}),
		nfnl.Payload(nfnl.TransportHeader, 0, 1, nfnl.R(0)), nfnl.Cmp(nfnl.Equal, nfnl.R(0), []byte{f.echoRequestType}),
		daddr, nfnl.Lookup(SetLB, nfnl.R(0)),
		nfnl.Immediate(nfnl.R(0), nfnl.NativeU32(nodeKeyAddress)), nfnl.LookupMap(SetNode, nfnl.R(0), nfnl.R(f.addrWords)),
		nfnl.Counter(), nfnl.DNATAddr(f.ID, nfnl.R(f.addrWords)))
}

// Install writes all static parts into the batch. If the table exists with the same stamp, Install restores its chains
// and rules, and leaves its elements alone.
func (t Table) Install(b *nfnl.Batch) {
	b.AddTable(nfnl.Table{Family: t.ID, Name: t.Name, Comment: t.VersionHash()})
	t.addStaticContent(b)
}

func (t Table) addStaticContent(b *nfnl.Batch) {
	t.addRules(b)
	b.AddElements(t.ID, t.Name, SetCount, nfnl.Element{CatchAll: true})
}

// addRules writes the sets, and the static chains with their rules.
func (t Table) addRules(b *nfnl.Batch) {
	for _, s := range t.setDefinitions() {
		b.AddSet(s)
	}

	for _, c := range t.Chains() {
		b.AddChain(c)
	}

	for _, c := range t.Chains() {
		b.FlushChain(t.ID, t.Name, c.Name)
	}

	for _, rule := range t.StaticRules() {
		b.AddRule(rule)
	}

	for _, c := range []Class{RejectClass, DropClass} {
		t.AddClass(b, c)
	}
}

// AddSampleClasses writes one class of each kind. Together with Install, that is every kind of rule that a table can
// have.
func (t Table) AddSampleClasses(b *nfnl.Batch) {
	for _, c := range []Class{{Slots: 1}, {Slots: 1, AffinitySeconds: 1}, {Slots: 1, HasSourceRanges: true},
		{Slots: 1, Unserved: 1}} {
		t.AddClass(b, c)
	}
}

// VersionHash identifies the version of the sets and rules by a hash of their content. It is stored as the table's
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
