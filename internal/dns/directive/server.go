package directive

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	mdns "github.com/miekg/dns"

	"minato/internal/dns"
	"minato/internal/dns/forward"
)

// Server has the settings of a server block as a whole. A block without one answers the cluster's names for everybody.
type Server struct {
	Zone        string
	Cluster     []string         // zones of its kubernetes directive; other names are not looked up in the cluster
	Primary     string           // the domain of the targets of PTR records; "": the cluster domain
	Fallthrough []string         // zones in which names that the cluster does not have are forwarded
	ACLs        []ACL            // the first one with a verdict counts
	Log         bool             // every question
	Cache       *forward.Caching // nil: TTLs stay as they are
	Shuffle     bool             // the addresses of names outside the cluster come in random order
	Empty       bool             // it has no directive
}

// ACL says which clients may ask about the names in some zones.
type ACL struct {
	Zones    []string
	Policies []Policy // the first one that matches counts
}

// Policy is a line of an ACL.
type Policy struct {
	Action  Action
	Types   []uint16       // empty: all
	Clients []netip.Prefix // empty: all
}

// Action is the verdict of an ACL.
type Action uint8

// The actions of CoreDNS's plugin acl.
const (
	Allow  Action = iota
	Refuse        // "block"
	Filter        // an empty answer
	Drop          // no reply
)

// server is a compiled Server. Its zones are in wire format.
type server struct {
	cluster, through []string
	primary          string
	acls             []ACL
	cache            *forward.Caching
	log, empty       bool
	shuffle          bool
}

func (b *Block) setServer(s Server) error {
	cluster, err := wireNames(s.Cluster)
	through, errThrough := wireNames(s.Fallthrough)
	if err := cmp.Or(err, errThrough); err != nil {
		return fmt.Errorf("kubernetes: %w", err)
	}
	b.server = &server{cluster: cluster, through: through, cache: s.Cache, log: s.Log, empty: s.Empty,
		shuffle: s.Shuffle}
	if s.Primary != "" {
		b.server.primary, _ = dns.ParseName(s.Primary) // it is one of s.Cluster
	}
	for _, a := range s.ACLs {
		if a.Zones, err = wireNames(a.Zones); err != nil {
			return fmt.Errorf("acl: %w", err)
		}
		b.server.acls = append(b.server.acls, a)
	}
	return nil
}

// InCluster reports whether the block looks up a wire name in the cluster.
func (b *Block) InCluster(name []byte) bool { return b.server == nil || inAny(name, b.server.cluster) }

// Primary returns Server.Primary as a wire name.
func (b *Block) Primary() string {
	if b.server == nil {
		return ""
	}
	return b.server.primary
}

// FallsThrough reports whether the block forwards a wire name that the cluster does not have.
func (b *Block) FallsThrough(name []byte) bool {
	return b.server != nil && inAny(name, b.server.through)
}

// Logs reports whether the block has a log directive of its own.
func (b *Block) Logs() bool { return b.server != nil && b.server.log }

// Shuffles reports whether the block has a loadbalance directive.
func (b *Block) Shuffles() bool { return b.server != nil && b.server.shuffle }

// Fails reports whether a name that no directive answers gets SERVFAIL. Otherwise it gets REFUSED.
func (b *Block) Fails() bool { return b.server != nil && !b.server.empty }

// LimitTTLs gives the records of a reply the TTL that the block's cache would give them.
func (b *Block) LimitTTLs(q Question, r *Reply) {
	if b.server == nil || b.server.cache == nil || len(b.server.cache.Zones) == 0 {
		return
	}
	b.server.cache.Apply(&mdns.Msg{MsgHdr: mdns.MsgHdr{Rcode: r.Rcode}, Answer: r.Answer, Ns: r.Ns, Extra: r.Extra,
		Question: []mdns.Question{{Name: q.Name.String(), Qtype: q.Type}}})
}

// Verdict applies the ACLs of the block to a question.
func (b *Block) Verdict(q Question) Action {
	if b.server == nil {
		return Allow
	}
	client := q.Client.WithZone("").Unmap()
	has := func(p netip.Prefix) bool { return p.Contains(client) }
	for _, a := range b.server.acls {
		if !inAny(q.Name.Wire(), a.Zones) {
			continue
		}
		for _, p := range a.Policies {
			if (len(p.Types) == 0 || slices.Contains(p.Types, q.Type)) &&
				(len(p.Clients) == 0 || slices.ContainsFunc(p.Clients, has)) {
				return p.Action
			}
		}
	}
	return Allow
}

// Route finds the block's route for a wire name, nil when there is none. As with CoreDNS, an exception never holds
// for the name of the route's own zone.
func (b *Block) Route(name []byte) *Route {
	for _, r := range b.routes {
		if string(name) == r.zone || within(name, r.zone) && !inAny(name, r.except) {
			return r
		}
	}
	return nil
}
