//go:build linux

package rules

import (
	"strings"

	"golang.org/x/sys/unix"

	"minato/internal/model"
	"minato/internal/sys/nfnl"
)

// NumVerdicts is the number of model.Verdict values. A pool can have one counter for each.
const NumVerdicts = model.Drop + 1

// FallbackCounter is the catch-all element of PoolCounterSet. The rules count a connection by looking up its pool's
// counter, and stop if that lookup fails. The catch-all keeps connections working if another process has deleted the
// counter.
var FallbackCounter = Element{Set: PoolCounterSet}

// countForPool increments the pool's counter for a verdict, by looking it up in PoolCounterSet. It expects the pool ID
// in poolRegister, and overwrites the next register.
func (f *Family) countForPool(verdict model.Verdict) []nfnl.Expr {
	pool := f.poolRegister()
	return exprs(nfnl.Immediate(pool+1, nfnl.NativeU32(uint32(verdict))), nfnl.Lookup(PoolCounterSet, pool))
}

// countingRules returns rules that add a connection to its pool's counter for verdict. They then go to verdictChain,
// which refuses or drops the connection.
func (t Table) countingRules(chain string, verdict model.Verdict, verdictChain string) []nfnl.Rule {
	var rules []nfnl.Rule
	for _, loadKey := range t.frontendKeyLoaders() {
		rules = append(rules, t.newRule(chain, "count", t.lookupPool(loadKey), t.countForPool(verdict), goTo(verdictChain)))
	}
	return append(rules, t.newRule(chain, "look-up failed", goTo(verdictChain)))
}

// CountConnections sums the counters of the rules by outcome: forwarded, refused or dropped. Only the first packet of a
// connection reaches a NAT chain, so each counted packet is a new connection.
func CountConnections(rules []nfnl.Rule) map[string]uint64 {
	counts := map[string]uint64{"forwarded": 0, "refused": 0, "dropped": 0}
	for _, rule := range rules {
		verdict, packets := ruleOutcome(rule)
		if verdict != "" && rule.Comment != pingRuleComment && rule.Comment != invalidPacketRuleComment {
			counts[verdict] += packets
		}
	}
	return counts
}

// CountAffinityOverflows returns the number of connections whose client did not fit into SessionAffinityMap. In a chain
// with session affinity, these connections fall through to the rule that picks a random endpoint.
func CountAffinityOverflows(rules []nfnl.Rule) (sum uint64) {
	for _, rule := range rules {
		if rule.Comment == randomEndpointRuleComment && strings.HasPrefix(rule.Chain, affinityChainPrefix) {
			_, packets := ruleOutcome(rule)
			sum += packets
		}
	}
	return sum
}

// ruleOutcome returns whether a rule forwards, refuses or drops packets, and how many it has counted. verdict is empty
// for any other rule.
func ruleOutcome(r nfnl.Rule) (verdict string, packets uint64) {
	for _, e := range r.Exprs {
		switch e.Name {
		case "nat":
			verdict = "forwarded"
		case "reject":
			verdict = "refused"
		case "immediate":
			_, decoded := nfnl.DecodeData(nfnl.Attr(e.Data, unix.NFTA_IMMEDIATE_DATA))
			if decoded != nil && decoded.Code == nfnl.Drop {
				verdict = "dropped"
			}
		}
	}
	return verdict, r.Packets()
}
