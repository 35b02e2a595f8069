// Package directive defines the chain of plugins that a DNS query passes through. Package corefile implements the
// plugins.
//
// A name belongs to the server block with the longest zone that contains it, and only the directives of that block
// apply. Settings holds the directives as package corefile parses them. Settings.Compile turns them into Blocks, which
// quickly finds the block for a query.
//
// This package does no I/O. Package server talks to clients, and package forward talks to upstreams.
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

// Settings describes how a Corefile handles queries. Names are fully qualified, in any letter case. Steps and forward
// rules refer to their server block by ServerZone, where "" means the root zone.
type Settings struct {
	ServerBlocks []BlockSettings // at most one for each zone
	Steps        []Step          // in the order in which they handle a query

	// Forward lists the forward rules, which run after all Steps. The first matching rule wins. If there are none, names
	// outside the cluster are refused.
	Forward []forward.Rule

	// Ports holds the server blocks on the Corefile's other ports. They can be reached only through a forward rule that
	// points to 127.0.0.1 and that port.
	Ports map[uint16]Settings

	// HostAddrs lists the addresses of model.HostDNSName. If it is empty, that name gets no special treatment.
	HostAddrs []netip.Addr

	LogErrors          bool // log forwarded queries that get no answer
	ClusterClientsOnly bool // refuse clients other than the cluster's nodes and pods, if the server knows them
}

// Validate returns the error that Compile would return for the settings.
func (s Settings) Validate() error {
	_, err := s.Compile()
	return err
}

// Blocks is the compiled form of Settings. It is immutable.
type Blocks struct {
	Settings
	blocks                 []*Block // sorted by zone, longest first; the last block has the root zone
	hasOnlyKubernetesSteps bool     // Steps contains only kubernetes directives
}

// Compile validates the settings and builds the plugin chain of each server block.
func (s Settings) Compile() (*Blocks, error) {
	compiled := &Blocks{Settings: s, hasOnlyKubernetesSteps: true}
	var errs []error

	// blockFor returns the block of a zone. It creates a missing block with the implicit settings.
	blocksByZone := map[string]*Block{}
	blockFor := func(serverZone string) *Block {
		zone, ok := dns.ParseName(cmp.Or(serverZone, "."))
		if !ok {
			errs = append(errs, fmt.Errorf("server block %q: not a domain name", serverZone))
		}
		if blocksByZone[zone] == nil {
			blocksByZone[zone] = &Block{zone: zone, settings: &defaultBlockSettings}
			compiled.blocks = append(compiled.blocks, blocksByZone[zone])
		}
		return blocksByZone[zone]
	}

	blockFor(".") // always create a block for the root zone, because Match falls back to it
	for _, server := range s.ServerBlocks {
		blockFor(server.Zone).settings = &server
	}

	for _, portSettings := range s.Ports {
		errs = append(errs, portSettings.Validate())
	}

	for _, step := range s.Steps {
		handler, err := step.Plugin.Compile()
		block := blockFor(step.ServerZone)
		block.Chain = append(block.Chain, CompiledStep{Name: step.Name, Handle: handler})
		errs = append(errs, err)
		if step.Name != "kubernetes" {
			compiled.hasOnlyKubernetesSteps = false
		}
	}

	for _, rule := range s.Forward {
		err := blockFor(rule.ServerZone).addRoute(rule)
		errs = append(errs, err)
	}

	// Append the built-in steps to each chain. A block that the Corefile does not define first looks up cluster names.
	// Every block then answers host.minato.internal, and finally forwards the query.
	for _, block := range compiled.blocks {
		if block.settings == &defaultBlockSettings {
			block.Chain = append(block.Chain, CompiledStep{Handle: func(*Query) Action { return &defaultClusterLookup }})
		}
		block.Chain = append(block.Chain,
			CompiledStep{Handle: compiled.answerHostDNSName},
			CompiledStep{Handle: block.handleForward},
		)
	}

	// Sort the longest zones first, so that Match can take the first one that fits.
	slices.SortStableFunc(compiled.blocks, func(a, b *Block) int { return len(b.zone) - len(a.zone) })
	return compiled, errors.Join(errs...)
}

// OnlyForwards reports whether a name outside the cluster can go straight to the upstreams, because no plugin other
// than forward could handle it. name is in wire format.
func (c *Blocks) OnlyForwards(name []byte) bool {
	return c.hasOnlyKubernetesSteps && !c.isHostDNSName(name)
}

// Match returns the server block with the longest zone that contains a wire name.
func (c *Blocks) Match(name []byte) *Block {
	last := len(c.blocks) - 1
	for _, b := range c.blocks[:last] {
		if isInZone(name, b.zone) {
			return b
		}
	}
	return c.blocks[last]
}
