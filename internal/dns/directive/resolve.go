package directive

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	mdns "github.com/miekg/dns"

	"minato/internal/dns"
)

// maxAliases ends CNAMEs that lead to each other.
const maxAliases = 8

// Resolve says what a client learns when it asks for the addresses of a name, and which directive decides. It walks the
// same chain as package server, but sends nothing. cluster answers for the kubernetes directive.
func (c *Blocks) Resolve(cluster func(string) dns.Resolution, name string, client netip.Addr) dns.Resolution {
	return c.resolve(cluster, name, client, 0)
}

func (c *Blocks) resolve(cluster func(string) dns.Resolution, name string, client netip.Addr,
	aliases int) dns.Resolution {
	wire, ok := dns.ParseName(name)
	if !ok || aliases > maxAliases {
		return dns.Resolution{}
	}

	chain := c.Match([]byte(wire)).Chain
	r, _ := walk(chain, cluster, name, Query{Type: mdns.TypeA, Client: client})

	// The cluster gives both families at once. Of plugins, only records count: many Corefiles just turn IPv6 off.
	v6, replied := walk(chain, cluster, name, Query{Type: mdns.TypeAAAA, Client: client})
	v6.Addrs = slices.DeleteFunc(v6.Addrs, netip.Addr.Is4)
	if replied && (len(v6.Addrs) > 0 || v6.CNAME != "") {
		v6.Addrs = append(slices.DeleteFunc(r.Addrs, netip.Addr.Is6), v6.Addrs...)
		v6.CNAME = cmp.Or(v6.CNAME, r.CNAME)
		r = v6
	}

	if r.CNAME != "" && len(r.Addrs) == 0 && (r.NeedsUpstream || r.AnsweredBy != "") {
		target := c.resolve(cluster, r.CNAME, client, aliases+1)
		r.Addrs = target.Addrs
		r.NeedsUpstream = target.NeedsUpstream
		r.Upstreams = target.Upstreams
		r.AnsweredBy = cmp.Or(r.AnsweredBy, target.AnsweredBy)
		r.CNAME = cmp.Or(target.CNAME, target.RewrittenName, r.CNAME)
	}
	return r
}

// walk passes one query down a chain. replied says that a plugin has made the records.
func walk(
	chain []CompiledStep, cluster func(string) dns.Resolution, name string, q Query,
) (r dns.Resolution, replied bool) {
	wire, ok := dns.ParseName(name)
	if !ok {
		return r, false
	}

	q.Name = new(dns.Name)
	q.Name.Parse([]byte(wire))
	for i, link := range chain {
		switch action := link.Handle(&q).(type) {
		case *QueryRewrite:
			to := strings.TrimSuffix(action.Name, ".")
			r, replied = walk(chain[i+1:], cluster, to, Query{Type: action.Type, Client: q.Client})
			if !strings.EqualFold(action.Name, q.Name.String()) {
				r.RewrittenName = to
			}
			return r, replied
		case *Denial:
			return dns.Resolution{AnsweredBy: link.Name}, false
		case *Reply:
			r.AnsweredBy = link.Name
			r.Exists = action.Rcode == mdns.RcodeSuccess
			for _, rr := range action.Answer {
				r.AddRecord(rr)
			}
			return r, true
		case *ClusterLookup:
			if r := cluster(name); r.Exists || (!r.NeedsUpstream && !action.Fallthrough.Contains(q.Name.Wire())) {
				return r, false
			}
		case *Route:
			return dns.Resolution{NeedsUpstream: true, Upstreams: action.Upstreams}, false
		}
	}
	return dns.Resolution{AnsweredBy: "forward"}, false
}
