package directive

import (
	"fmt"
	"iter"

	"minato/internal/dns"
	"minato/internal/dns/forward"
)

// Pool is a *forward.Pool. As an interface, it keeps the forwarder with its sockets and metrics out of programs that
// only read a Corefile.
type Pool interface {
	LookupCache(forward.Query) *forward.Answer
	Resolve(forward.Query, forward.Client, func(*forward.Answer))
	HasUsableUpstream() bool
	Close()
}

// Route is a compiled forward.Rule.
type Route struct {
	forward.Rule
	Pool Pool // not set by Compile

	zone   string // wire
	except Zones
}

func (b *Block) addRoute(rule forward.Rule) error {
	zone, ok := dns.ParseName(rule.Zone)
	if !ok {
		return fmt.Errorf("forward %q: not a domain name", rule.Zone)
	}
	except, err := ParseZones(rule.Except)
	if err != nil {
		return fmt.Errorf("forward %s: except: %w", rule.Zone, err)
	}
	// A rewritten name that comes back may belong to another block, unless this one has all names.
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

// MatchRoute finds the route of a name in wire format, nil when there is none.
func (c *Blocks) MatchRoute(name []byte) *Route { return c.Match(name).matchRoute(name) }

// matchRoute finds the block's route for a wire name, nil when there is none. As with CoreDNS, an exception never holds
// for the name of the route's own zone.
func (b *Block) matchRoute(name []byte) *Route {
	for _, r := range b.routes {
		if string(name) == r.zone || (isInZone(name, r.zone) && !r.except.Contains(name)) {
			return r
		}
	}
	return nil
}

func (b *Block) handleForward(q *Query) Action {
	if r := b.matchRoute(q.Name.Wire()); r != nil {
		return r
	}
	return nil
}
