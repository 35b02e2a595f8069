package directive

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	mdns "github.com/miekg/dns"

	"minato/internal/dns"
)

// maxCNAMEChain ends CNAMEs that lead to each other.
const maxCNAMEChain = 8

// Resolve says what a client learns when it asks for the addresses of a name, and which directive decides. It walks the
// same chain as package server, but sends nothing. cluster answers for the kubernetes directive.
func (c *Blocks) Resolve(resolveInCluster func(string) dns.Resolution, name string, client netip.Addr) dns.Resolution {
	return c.resolveWithCNAMEs(resolveInCluster, name, client, 0)
}

func (c *Blocks) resolveWithCNAMEs(resolveInCluster func(string) dns.Resolution, name string, client netip.Addr,
	cnameDepth int) dns.Resolution {
	wire, ok := dns.ParseName(name)
	if !ok || cnameDepth > maxCNAMEChain {
		return dns.Resolution{}
	}

	chain := c.Match([]byte(wire)).Chain
	result, _ := simulateChain(chain, resolveInCluster, name, Query{Type: mdns.TypeA, Client: client})

	// The cluster gives both families at once. Of plugins, only records count: many Corefiles just turn IPv6 off.
	v6, replied := simulateChain(chain, resolveInCluster, name, Query{Type: mdns.TypeAAAA, Client: client})
	v6.Addrs = slices.DeleteFunc(v6.Addrs, netip.Addr.Is4)
	if replied && (len(v6.Addrs) > 0 || v6.CNAME != "") {
		v6.Addrs = append(slices.DeleteFunc(result.Addrs, netip.Addr.Is6), v6.Addrs...)
		v6.CNAME = cmp.Or(v6.CNAME, result.CNAME)
		result = v6
	}

	if result.CNAME != "" && len(result.Addrs) == 0 && (result.NeedsUpstream || result.AnsweredBy != "") {
		target := c.resolveWithCNAMEs(resolveInCluster, result.CNAME, client, cnameDepth+1)
		result.Addrs = target.Addrs
		result.NeedsUpstream = target.NeedsUpstream
		result.Upstreams = target.Upstreams
		result.AnsweredBy = cmp.Or(result.AnsweredBy, target.AnsweredBy)
		result.CNAME = cmp.Or(target.CNAME, target.RewrittenName, result.CNAME)
	}
	return result
}

// simulateChain passes one query down a chain. replied says that a plugin has made the records.
func simulateChain(
	chain []CompiledStep, resolveInCluster func(string) dns.Resolution, name string, q Query,
) (r dns.Resolution, replied bool) {
	wire, ok := dns.ParseName(name)
	if !ok {
		return r, false
	}

	q.Name = new(dns.Name)
	q.Name.Parse([]byte(wire))
	for i, step := range chain {
		switch action := step.Handle(&q).(type) {
		case *QueryRewrite:
			rewritten := strings.TrimSuffix(action.Name, ".")
			r, replied = simulateChain(chain[i+1:], resolveInCluster, rewritten, Query{Type: action.Type, Client: q.Client})
			if !strings.EqualFold(action.Name, q.Name.String()) {
				r.RewrittenName = rewritten
			}
			return r, replied
		case *Denial:
			return dns.Resolution{AnsweredBy: step.Name}, false
		case *Reply:
			r.AnsweredBy = step.Name
			r.Exists = action.Rcode == mdns.RcodeSuccess
			for _, rr := range action.Answer {
				r.AddRecord(rr)
			}
			return r, true
		case *ClusterLookup:
			if r := resolveInCluster(name); r.Exists || (!r.NeedsUpstream && !action.Fallthrough.Contains(q.Name.Wire())) {
				return r, false
			}
		case *Route:
			return dns.Resolution{NeedsUpstream: true, Upstreams: action.Upstreams}, false
		}
	}
	return dns.Resolution{AnsweredBy: "forward"}, false
}
