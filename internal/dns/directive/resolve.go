package directive

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	mdns "github.com/miekg/dns"

	"minato/internal/dns"
)

// maxCNAMEChain limits how many CNAMEs are followed, so that loops end.
const maxCNAMEChain = 8

// Resolve predicts the result that a client gets when it looks up the addresses of a name, and which directive produces
// it. It runs the same plugin chain as package server, but sends no queries. resolveInCluster supplies the answers of
// the kubernetes directive.
func (c *Blocks) Resolve(resolveInCluster func(string) dns.Resolution, name string, client netip.Addr) dns.Resolution {
	return c.resolveWithCNAMEs(resolveInCluster, name, client, 0)
}

// resolveWithCNAMEs implements Resolve. cnameDepth is the number of CNAMEs that were followed to reach name.
func (c *Blocks) resolveWithCNAMEs(
	resolveInCluster func(string) dns.Resolution, name string, client netip.Addr, cnameDepth int,
) dns.Resolution {
	wire, ok := dns.ParseName(name)
	if !ok || cnameDepth > maxCNAMEChain {
		return dns.Resolution{}
	}

	chain := c.Match([]byte(wire)).Chain
	result, _ := simulateChain(chain, resolveInCluster, name, Query{Type: mdns.TypeA, Client: client})

	// Simulate the AAAA query too. Use its result only if a plugin such as hosts replied, because the cluster lookup above
	// already returns both address families. Ignore an empty reply, which many Corefiles use to turn IPv6 off.
	v6, pluginReplied := simulateChain(chain, resolveInCluster, name, Query{Type: mdns.TypeAAAA, Client: client})
	v6.Addrs = slices.DeleteFunc(v6.Addrs, netip.Addr.Is4)
	if pluginReplied && (len(v6.Addrs) > 0 || v6.CNAME != "") {
		v4Addrs := slices.DeleteFunc(result.Addrs, netip.Addr.Is6)
		v6.Addrs = append(v4Addrs, v6.Addrs...)
		v6.CNAME = cmp.Or(v6.CNAME, result.CNAME)
		result = v6
	}

	// Follow a CNAME that points outside the cluster, or that a plugin produced. resolveInCluster has already followed the
	// CNAMEs between cluster names.
	endsInCNAME := result.CNAME != "" && len(result.Addrs) == 0
	if endsInCNAME && (result.NeedsUpstream || result.AnsweredBy != "") {
		target := c.resolveWithCNAMEs(resolveInCluster, result.CNAME, client, cnameDepth+1)
		result.Addrs = target.Addrs
		result.NeedsUpstream = target.NeedsUpstream
		result.Upstreams = target.Upstreams
		result.AnsweredBy = cmp.Or(result.AnsweredBy, target.AnsweredBy)
		result.CNAME = cmp.Or(target.CNAME, target.RewrittenName, result.CNAME)
	}
	return result
}

// simulateChain runs one query for name through a plugin chain. pluginReplied is true if the result comes from a
// plugin's Reply.
func simulateChain(
	chain []CompiledStep, resolveInCluster func(string) dns.Resolution, name string, q Query,
) (result dns.Resolution, pluginReplied bool) {
	wire, ok := dns.ParseName(name)
	if !ok {
		return dns.Resolution{}, false
	}
	q.Name = new(dns.Name)
	q.Name.Parse([]byte(wire))

	for i, step := range chain {
		switch action := step.Handle(&q).(type) {
		case *QueryRewrite: // run the rest of the chain with the new query
			newName := strings.TrimSuffix(action.Name, ".")
			newQuery := Query{Type: action.Type, Client: q.Client}
			result, pluginReplied = simulateChain(chain[i+1:], resolveInCluster, newName, newQuery)
			if !strings.EqualFold(action.Name, q.Name.String()) {
				result.RewrittenName = newName
			}
			return result, pluginReplied
		case *Denial:
			return dns.Resolution{AnsweredBy: step.Name}, false
		case *Reply:
			result.AnsweredBy = step.Name
			result.Exists = action.Rcode == mdns.RcodeSuccess
			for _, rr := range action.Answer {
				result.AddRecord(rr)
			}
			return result, true
		case *ClusterLookup:
			clusterResult := resolveInCluster(name)
			if clusterResult.Exists {
				return clusterResult, false
			}
			// The name was not found. Return that result, unless the name is outside the cluster's zones or fallthrough covers
			// it.
			if !clusterResult.NeedsUpstream && !action.Fallthrough.Contains(q.Name.Wire()) {
				return clusterResult, false
			}
		case *Route:
			return dns.Resolution{NeedsUpstream: true, Upstreams: action.Upstreams}, false
		}
	}
	return dns.Resolution{AnsweredBy: "forward"}, false
}
