package node

import (
	"minato/internal/apply"
	"minato/internal/dataplane/nftables/kernel"
	"minato/internal/dns"
	"minato/internal/dns/corefile"
	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/source/dryrun"
)

// apply.Loop looks for these optional interfaces at run time, so check at compile time that they are implemented.
var (
	_ = []apply.Isolator{(*source.Builder)(nil), (*source.NodeView)(nil)}
	_ = []apply.Resetter{(*kernel.Applier)(nil), (*dns.Table)(nil), (*corefile.Applier)(nil)}
)

// dryRunPlanner returns a Planner that computes this node's state without applying it. The Loop uses it to find the
// objects that cause a panic.
func (n *Node) dryRunPlanner() model.Planner {
	if d := n.cfg.DNS; d != nil {
		return dryrun.NewPlanner(dryrun.Config{PlanDNS: d.table.DryRun, CheckCorefile: d.ValidateCorefile})
	}
	return dryrun.NewPlanner(dryrun.Config{})
}
