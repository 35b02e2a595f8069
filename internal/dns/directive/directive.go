// Package directive has the chain of plugins that a query passes. The plugins are in package corefile.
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
	"net/netip"
	"slices"

	"minato/internal/dns"
	"minato/internal/dns/forward"
)

// Settings are what a Corefile says about names outside the cluster's own zones. Names are fully qualified, in any
// spelling. In all types below, Server is the zone of the server block; "" is the block of all names.
type Settings struct {
	Servers []BlockSettings // at most one for each zone
	Steps   []Step          // in the order in which a query passes them
	Forward []forward.Rule  // after all Steps; the first one for a name counts; empty: other names are refused

	// Ports has the server blocks on the Corefile's other ports. Only forwards to 127.0.0.1 and such a port reach them.
	Ports map[uint16]Settings

	HostAddrs []netip.Addr // of model.HostDNSName; none: that name is like any other

	LogErrors          bool // forwarded questions without an answer
	ClusterClientsOnly bool // a server that knows the cluster's nodes and pods refuses all other clients
}

// Validate returns the error with which Compile would refuse the settings.
func (s Settings) Validate() error {
	_, err := s.Compile()
	return err
}

// Blocks are compiled Settings. They are immutable.
type Blocks struct {
	Settings
	blocks              []*Block // the longest zone first; the last one has all names
	onlyKubernetesSteps bool
}

// Compile checks the settings and prepares them for questions.
func (s Settings) Compile() (*Blocks, error) {
	c := &Blocks{Settings: s, onlyKubernetesSteps: true}
	var errs []error
	byZone := map[string]*Block{}
	in := func(server string) *Block {
		zone, ok := dns.ParseName(cmp.Or(server, "."))
		if !ok {
			errs = append(errs, fmt.Errorf("server block %q: not a domain name", server))
		}
		if byZone[zone] == nil {
			byZone[zone] = &Block{zone: zone, settings: &implicitSettings}
			c.blocks = append(c.blocks, byZone[zone])
		}
		return byZone[zone]
	}

	in(".")
	for _, server := range s.Servers {
		in(server.Zone).settings = &server
	}

	for _, inner := range s.Ports {
		errs = append(errs, inner.Validate())
	}

	for _, step := range s.Steps {
		handle, err := step.Plugin.Compile()
		b := in(step.ServerZone)
		b.Chain, errs = append(b.Chain, CompiledStep{step.Name, handle}), append(errs, err)
		c.onlyKubernetesSteps = c.onlyKubernetesSteps && step.Name == "kubernetes"
	}

	for _, r := range s.Forward {
		err := in(r.ServerZone).addRoute(r)
		errs = append(errs, err)
	}

	for _, b := range c.blocks {
		if b.settings == &implicitSettings {
			b.Chain = append(b.Chain, CompiledStep{Handle: func(*Query) Action { return &defaultClusterLookup }})
		}
		b.Chain = append(b.Chain, CompiledStep{Handle: c.answerHostDNSName}, CompiledStep{Handle: b.handleForward})
	}

	slices.SortStableFunc(c.blocks, func(a, b *Block) int { return len(b.zone) - len(a.zone) })
	return c, errors.Join(errs...)
}

// OnlyForwards reports whether no plugin but forward can apply to a wire name outside the cluster.
func (c *Blocks) OnlyForwards(name []byte) bool {
	return c.onlyKubernetesSteps && !c.isHostDNSName(name)
}

// Match returns the server block of a name in wire format.
func (c *Blocks) Match(name []byte) *Block {
	last := len(c.blocks) - 1
	for _, b := range c.blocks[:last] {
		if isInZone(name, b.zone) {
			return b
		}
	}
	return c.blocks[last]
}
