package directive

import (
	mdns "github.com/miekg/dns"

	"minato/internal/dns/forward"
)

// BlockSettings has the settings of a server block as a whole.
type BlockSettings struct {
	Zone          string
	Cache         *forward.CacheConfig // nil: TTLs stay as they are
	Shuffle       bool                 // the addresses of names outside the cluster come in random order
	RewritesNames bool                 // a plugin rewrites the names of queries
	Empty         bool                 // it has no directive
}

// A block without a Server answers all of the cluster's names, as there is no Corefile to say which.
var (
	implicitSettings     = BlockSettings{Empty: true}
	defaultClusterLookup ClusterLookup
)

// Block is a compiled server block.
type Block struct {
	Chain []CompiledStep

	zone     string // wire
	settings *BlockSettings
	routes   []*Route
}

// Shuffles reports whether the block has a loadbalance directive.
func (b *Block) Shuffles() bool { return b.settings.Shuffle }

// FallbackRcode is the response code for a query that has passed the whole chain.
func (b *Block) FallbackRcode() int {
	if b.settings.Empty {
		return mdns.RcodeRefused
	}
	return mdns.RcodeServerFailure
}

// LimitTTLs gives the records of a reply the TTL that the block's cache would give them.
func (b *Block) LimitTTLs(q *Query, r *Reply) {
	if b.settings.Cache == nil || len(b.settings.Cache.Zones) == 0 {
		return
	}
	b.settings.Cache.ApplyTTLs(&mdns.Msg{
		MsgHdr:   mdns.MsgHdr{Rcode: r.Rcode},
		Answer:   r.Answer,
		Ns:       r.Ns,
		Extra:    r.Extra,
		Question: []mdns.Question{{Name: q.Name.String(), Qtype: q.Type}},
	})
}
