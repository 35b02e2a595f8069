package directive

import (
	mdns "github.com/miekg/dns"

	"minato/internal/dns/forward"
)

// BlockSettings holds the settings that apply to a whole server block.
type BlockSettings struct {
	Zone          string
	Cache         *forward.CacheConfig // if nil, TTLs are not changed
	ShuffleAddrs  bool                 // randomize the order of addresses for names outside the cluster
	RewritesNames bool                 // a plugin of the block rewrites query names
	Empty         bool                 // the block has no directives
}

// These defaults apply to a server block that the Corefile does not define. Such a block answers for all of the
// cluster's zones.
var (
	defaultBlockSettings = BlockSettings{Empty: true}
	defaultClusterLookup ClusterLookup
)

// Block is a compiled server block.
type Block struct {
	Chain []CompiledStep

	zone     string // in wire format
	settings *BlockSettings
	routes   []*Route
}

// ShufflesAddrs reports whether the block has a loadbalance directive.
func (b *Block) ShufflesAddrs() bool { return b.settings.ShuffleAddrs }

// FallbackRcode returns the response code for a query that no plugin in the chain has answered.
func (b *Block) FallbackRcode() int {
	if b.settings.Empty {
		return mdns.RcodeRefused
	}
	return mdns.RcodeServerFailure
}

// LimitTTLs applies the TTL limits of the block's cache directive to the records of a reply.
func (b *Block) LimitTTLs(q *Query, reply *Reply) {
	cache := b.settings.Cache
	if cache == nil || len(cache.Zones) == 0 {
		return
	}

	cache.ApplyTTLs(&mdns.Msg{
		MsgHdr:   mdns.MsgHdr{Rcode: reply.Rcode},
		Answer:   reply.Answer,
		Ns:       reply.Ns,
		Extra:    reply.Extra,
		Question: []mdns.Question{{Name: q.Name.String(), Qtype: q.Type}},
	})
}
