package directive

import (
	"fmt"
	"iter"

	"minato/internal/dns"
	"minato/internal/dns/forward"
)

// Pool is implemented by *forward.Pool. The interface keeps the forwarder, with its sockets and metrics, out of
// binaries that only parse a Corefile.
type Pool interface {
	LookupCache(forward.Query) *forward.Answer
	Resolve(forward.Query, forward.Client, func(*forward.Answer))
	HasUsableUpstream() bool
	Close()
}

// Route is a compiled forward.Rule. As an Action, it forwards the query to the rule's upstreams.
type Route struct {
	forward.Rule
	Pool Pool // Compile leaves it nil; the server sets it

	zone   string // in wire format
	except Zones
}

// addRoute compiles a forward rule and adds it to the block.
func (b *Block) addRoute(rule forward.Rule) error {
	zone, ok := dns.ParseName(rule.Zone)
	if !ok {
		return fmt.Errorf("forward %q: not a domain name", rule.Zone)
	}
	except, err := ParseZones(rule.Except)
	if err != nil {
		return fmt.Errorf("forward %s: except: %w", rule.Zone, err)
	}

	// Allow forwarding to this server itself if the block rewrites names, because the new name may match a different
	// block. The block for the root zone ("\x00") matches all names, so there it could still loop.
	rule.AllowLoop = b.zone != "\x00" && b.settings.RewritesNames
	b.routes = append(b.routes, &Route{Rule: rule, zone: zone, except: except})
	return nil
}

// Routes returns the routes of all blocks.
func (c *Blocks) Routes() iter.Seq[*Route] {
	return func(yield func(*Route) bool) {
		for _, b := range c.blocks {
			for _, r := range b.routes {
				if !yield(r) {
					return
				}
			}
		}
	}
}

// MatchRoute returns the route for a wire name, or nil if there is none.
func (c *Blocks) MatchRoute(name []byte) *Route { return c.Match(name).matchRoute(name) }

// matchRoute returns the block's first forward rule that covers name, or nil. As in CoreDNS, a query for exactly the
// rule's zone always matches, even if the except option covers it.
func (b *Block) matchRoute(name []byte) *Route {
	for _, r := range b.routes {
		if string(name) == r.zone || (isInZone(name, r.zone) && !r.except.Contains(name)) {
			return r
		}
	}
	return nil
}

// handleForward is the Handler of the forward plugin.
func (b *Block) handleForward(q *Query) Action {
	if r := b.matchRoute(q.Name.Wire()); r != nil {
		return r
	}
	return nil
}
