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

// The Loop finds these methods by type assertions, which would fail silently.
var (
	_ = []apply.Isolator{(*source.Builder)(nil), (*source.NodeView)(nil)}
	_ = []apply.Resetter{(*kernel.Applier)(nil), (*dns.Table)(nil), (*corefile.Applier)(nil)}
)

// dryRunPlanner returns a function that runs this node's plans without applying them, to find objects that cause a
// panic.
func (n *Node) dryRunPlanner() model.Planner {
	if d := n.cfg.DNS; d != nil {
		return dryrun.NewPlanner(dryrun.Config{PlanDNS: d.table.DryRun, CheckCorefile: d.ValidateCorefile})
	}
	return dryrun.NewPlanner(dryrun.Config{})
}
