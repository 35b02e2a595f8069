//go:build linux

package rules

import (
	"strings"

	"golang.org/x/sys/unix"

	"minato/internal/model"
	"minato/internal/sys/nfnl"
)

// NumVerdicts is the number of different verdicts on a connection to a pool.
const NumVerdicts = model.Drop + 1

// FallbackCounter is the element that matches if another process has deleted the counter of a pool. The pool then loses
// only its count, and not its connections.
var FallbackCounter = Element{Set: SetCount}

// countForPool looks up the pool's counter. It expects the pool in the register into which pool() loads it, and overwrites
// the register after that.
func (f *Family) countForPool(v model.Verdict) []nfnl.Expr {
	pool := nfnl.R(f.regAfterKey() + 1)
	return exprs(nfnl.Immediate(pool+1, nfnl.NativeU32(uint32(v))), nfnl.Lookup(SetCount, pool))
}

// countingRules returns the rules of the chain of a class without endpoints.
func (t Table) countingRules(v model.Verdict, to string) (out []nfnl.Rule) {
	chain := map[model.Verdict]string{model.Reject: chainRefused, model.Drop: chainDropped}[v]
	for _, key := range t.keyLoaders() {
		out = append(out, t.newRule(chain, "count", t.lookupPool(key), t.countForPool(v), goTo(to)))
	}
	return append(out, t.newRule(chain, "look-up failed", goTo(to)))
}

// CountConnections adds up the counters of the rules. Only the first packet of a connection reaches a chain that
// translates, so each counted packet is a new connection.
func CountConnections(rules []nfnl.Rule) map[string]uint64 {
	counts := map[string]uint64{"forwarded": 0, "refused": 0, "dropped": 0}
	for _, r := range rules {
		if v, n := ruleOutcome(r); v != "" && r.Comment != commentPing && r.Comment != commentInvalid {
			counts[v] += n
		}
	}
	return counts
}

// CountAffinityOverflows adds up the connections whose clients could not be remembered. In the chain of a class with
// session affinity, they reach the rule after the one that remembers the client.
func CountAffinityOverflows(rules []nfnl.Rule) (sum uint64) {
	for _, r := range rules {
		if r.Comment == commentRandom && strings.HasPrefix(r.Chain, affinityChainPrefix) {
			_, n := ruleOutcome(r)
			sum += n
		}
	}
	return sum
}

// ruleOutcome returns the verdict of a rule, and the number of packets that it has counted.
func ruleOutcome(r nfnl.Rule) (verdict string, packets uint64) {
	for _, e := range r.Exprs {
		switch e.Name {
		case "nat":
			verdict = "forwarded"
		case "reject":
			verdict = "refused"
		case "immediate":
			if _, v := nfnl.DecodeData(nfnl.Attr(e.Data, unix.NFTA_IMMEDIATE_DATA)); v != nil && v.Code == nfnl.Drop {
				verdict = "dropped"
			}
		}
	}
	return verdict, r.Packets()
}
