package directive

import (
	"cmp"
	"net/netip"
	"strings"

	mdns "github.com/miekg/dns"

	"minato/internal/dns"
)

// maxAliases ends CNAMEs that lead to each other.
const maxAliases = 8

// Resolve says what a client learns when it asks for the addresses of a name, and which directive decides. It takes the
// steps of package server in the same order, but sends nothing. cluster answers for the kubernetes directive.
func (c *Blocks) Resolve(cluster func(string) dns.Resolution, name string, client netip.Addr) dns.Resolution {
	return c.resolve(cluster, name, client, 0)
}

func (c *Blocks) resolve(cluster func(string) dns.Resolution, name string, client netip.Addr,
	aliases int) dns.Resolution {
	q, ok := questionOf(name, client)
	if !ok || aliases > maxAliases {
		return dns.Resolution{}
	}
	b, rewritten := c.Of(q.Name.Wire()), ""
	if to := b.Rewrite(q); to != nil && !strings.EqualFold(to.Name, q.Name.String()) {
		rewritten = strings.TrimSuffix(to.Name, ".")
		if q, ok = questionOf(rewritten, client); !ok {
			return dns.Resolution{Rewritten: rewritten}
		}
	}
	r := b.resolve(cluster, cmp.Or(rewritten, name), q)
	if (r.Outside || r.By == "forward") && c.IsMachine(q.Name.Wire()) {
		r = dns.Resolution{Exists: true, Addrs: c.Machine}
	}
	if r.Rewritten = rewritten; r.CNAME != "" && len(r.Addrs) == 0 && (r.Outside || r.By != "") {
		target := c.resolve(cluster, r.CNAME, client, aliases+1)
		r.Addrs, r.Outside, r.Servers, r.By = target.Addrs, target.Outside, target.Servers, cmp.Or(r.By, target.By)
		r.CNAME = cmp.Or(target.CNAME, target.Rewritten, r.CNAME)
	}
	return r
}

func questionOf(name string, client netip.Addr) (q Question, ok bool) {
	wire, ok := dns.ParseName(name)
	q = Question{Name: new(dns.Name), Type: mdns.TypeA, Client: client}
	if ok {
		q.Name.Parse([]byte(wire))
	}
	return q, ok
}

func (b *Block) resolve(cluster func(string) dns.Resolution, name string, q Question) dns.Resolution {
	if b.Verdict(q) != Allow {
		return dns.Resolution{By: "acl"}
	}
	if r := b.answerAddrs(q); r.By != "" {
		return r
	}
	wire := q.Name.Wire()
	if b.InCluster(wire) {
		if r := cluster(name); r.Exists || !r.Outside && !b.FallsThrough(wire) {
			return r
		}
	}
	route := b.Route(wire)
	if route == nil {
		return dns.Resolution{By: "forward"}
	}
	return dns.Resolution{Outside: true, Servers: route.Upstreams}
}

// answerAddrs asks the templates and hosts. By is empty if they leave the addresses to later directives.
func (b *Block) answerAddrs(q Question) (r dns.Resolution) {
	for _, q.Type = range []uint16{mdns.TypeA, mdns.TypeAAAA} {
		reply, _ := b.fromTemplates(q) // the reply is a failure then
		by := "template"
		if reply == nil {
			reply, by = b.fromHosts(q), "hosts"
		}
		if reply == nil || q.Type == mdns.TypeAAAA && len(reply.Answer) == 0 { // many Corefiles only turn IPv6 off
			continue
		}
		r.By, r.Exists = by, r.Exists || reply.Rcode == mdns.RcodeSuccess
		for _, rr := range reply.Answer {
			r.Add(rr)
		}
	}
	return r
}
