// Package directive applies the directives of a Corefile to questions: acl, forward, hosts, rewrite, template.
//
// A name belongs to the server block with the longest zone that contains it, and only the directives of this block
// apply to it. Settings has the directives as package corefile reads them, and Compile makes Blocks of them, in which a
// question quickly finds its own.
//
// It neither sends nor receives messages: package server does, and package forward asks the upstreams.
package directive

import (
	"cmp"
	"errors"
	"fmt"
	"iter"
	"net/netip"
	"slices"

	mdns "github.com/miekg/dns"

	"minato/internal/dns"
	"minato/internal/dns/forward"
)

// Settings are what a Corefile says about names outside the cluster's own zones. Names are fully qualified, in any
// spelling. In all types below, Server is the zone of the server block; "" is the block of all names.
type Settings struct {
	Forward   []forward.Rule // the first one for a name counts; empty: other names are refused
	Hosts     []Hosts        // the first list with a name answers
	Rewrites  []Rewrite      // the first one that matches counts, and after one with Continue the next one too
	Templates []Template     // the first one that matches answers
	Servers   []Server       // at most one for each zone

	// Ports has the server blocks on the Corefile's other ports. Only forwards to 127.0.0.1 and such a port reach them.
	Ports map[uint16]Settings

	Machine []netip.Addr // of model.MachineName; none: that name is like any other

	LogQuestions bool // every question
	LogErrors    bool // forwarded questions without an answer
}

// Check returns the error with which Compile would refuse the settings.
func (s Settings) Check() error {
	_, err := s.Compile()
	return err
}

// Blocks are compiled Settings. They are immutable.
type Blocks struct {
	Settings
	blocks  []*Block
	guarded bool // a block has an ACL or a log
}

// Block has the directives of one server block.
type Block struct {
	zone      string  // wire
	server    *server // nil without a Server
	routes    []*Route
	hosts     []*hosts
	rewrites  []*rewrite
	templates []*answerTemplate
}

// Compile checks the settings and prepares them for questions.
func (s Settings) Compile() (*Blocks, error) {
	c := &Blocks{Settings: s}
	var errs []error
	byZone := map[string]*Block{}
	in := func(server string) *Block {
		zone, ok := dns.ParseName(cmp.Or(server, "."))
		if !ok {
			errs = append(errs, fmt.Errorf("server block %q: not a domain name", server))
		}
		if byZone[zone] == nil {
			byZone[zone] = &Block{zone: zone}
			c.blocks = append(c.blocks, byZone[zone])
		}
		return byZone[zone]
	}
	for _, server := range s.Servers {
		errs = append(errs, in(server.Zone).setServer(server))
		c.guarded = c.guarded || server.Log || len(server.ACLs) > 0
	}
	for _, inner := range s.Ports {
		errs = append(errs, inner.Check())
	}
	for _, h := range s.Hosts {
		errs = append(errs, in(h.Server).addHosts(h))
	}
	for _, r := range s.Rewrites {
		errs = append(errs, in(r.Server).addRewrite(r))
	}
	for _, r := range s.Forward { // after the rewrites, which a route must know of
		errs = append(errs, in(r.Server).addRoute(r))
	}
	for _, t := range s.Templates {
		errs = append(errs, in(t.Server).addTemplate(t))
	}
	return c, errors.Join(errs...)
}

// OwnNames reports whether directives can apply to names of the cluster's own zones too.
func (c *Blocks) OwnNames() bool {
	return c.LogQuestions || c.guarded || len(c.Hosts)+len(c.Rewrites)+len(c.Templates) > 0
}

// Of returns the server block of a name in wire format. It is empty if there is none.
func (c *Blocks) Of(name []byte) *Block {
	found := &none
	for _, b := range c.blocks {
		if within(name, b.zone) && len(b.zone) > len(found.zone) {
			found = b
		}
	}
	return found
}

var none Block

// Question is a client's question.
type Question struct {
	Name   *dns.Name
	Type   uint16
	Client netip.Addr
}

// Reply is the answer to a question.
type Reply struct {
	Rcode             int
	Answer, Ns, Extra []mdns.RR
}

var serverFailure = &Reply{Rcode: mdns.RcodeServerFailure}

// Answer answers from the templates and hosts of the block. It returns nil if the name must be looked up elsewhere. An
// error says why a template cannot answer; the reply is then a failure.
func (b *Block) Answer(q Question) (*Reply, error) {
	if reply, err := b.fromTemplates(q); reply != nil {
		return reply, err
	}
	return b.fromHosts(q), nil
}

// Pool is a *forward.Pool. As an interface, it keeps the forwarder with its sockets and metrics out of programs that
// only read a Corefile.
type Pool interface {
	Cached(forward.Question) *forward.Answer
	Ask(forward.Question, forward.Client, func(*forward.Answer))
	Usable() bool
	Close()
}

// Route is a compiled forward.Rule.
type Route struct {
	forward.Rule
	Pool Pool // not set by Compile

	zone   string   // wire
	except []string // wire
}

func (b *Block) addRoute(r forward.Rule) error {
	zone, ok := dns.ParseName(r.Zone)
	if !ok {
		return fmt.Errorf("forward %q: not a domain name", r.Zone)
	}
	except, err := wireNames(r.Except)
	if err != nil {
		return fmt.Errorf("forward %s: except: %w", r.Zone, err)
	}
	// A rewritten name that comes back may belong to another block, unless this one has all names.
	r.MayLeadBack = b.zone != "\x00" &&
		slices.ContainsFunc(b.rewrites, func(w *rewrite) bool { return w.Field == RewriteName })
	b.routes = append(b.routes, &Route{Rule: r, zone: zone, except: except})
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

// Route finds the route of a name in wire format, nil when there is none.
func (c *Blocks) Route(name []byte) *Route { return c.Of(name).Route(name) }

// wireNames converts names to wire format.
func wireNames(names []string) (out []string, err error) {
	for _, name := range names {
		wire, ok := dns.ParseName(name)
		if !ok {
			return nil, fmt.Errorf("%q is not a domain name", name)
		}
		out = append(out, wire)
	}
	return out, nil
}

func inAny(name []byte, zones []string) bool {
	return slices.ContainsFunc(zones, func(zone string) bool { return within(name, zone) })
}

// within reports whether a wire name is a zone's apex or below it.
func within(name []byte, zone string) bool {
	for len(name) > len(zone) && name[0] != 0 {
		name = name[1+int(name[0]):]
	}
	return string(name) == zone
}
