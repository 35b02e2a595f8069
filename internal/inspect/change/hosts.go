package change

import (
	"maps"
	"math"
	"slices"
)

// exposureIndex holds the exposures of a tree.
type exposureIndex struct {
	tables    []*ruleTable
	byRoot    map[string][]*ruleTable
	byHost    map[string][]*ruleTable
	served    []*exposure // without redirects and canaries
	byAddress variants[string, *exposure]
}

func indexExposures(tree Tree) exposureIndex {
	index := exposureIndex{
		byRoot:    map[string][]*ruleTable{},
		byHost:    map[string][]*ruleTable{},
		byAddress: variants[string, *exposure]{},
	}
	for _, cluster := range tree.Merged {
		table := newRuleTable(cluster)
		index.tables = append(index.tables, table)
		index.byRoot[cluster.Root] = append(index.byRoot[cluster.Root], table)
		for host := range table.hosts {
			index.byHost[host] = append(index.byHost[host], table)
		}

		for _, e := range table.rules {
			if !e.isRedirect && !e.isCanary {
				index.served = append(index.served, e)
				index.byAddress.add(e.address, cluster.Root, e)
			}
		}
	}
	return index
}

// counterparts returns the tables that may be the other version of a table, for the rules of one host.
func (index exposureIndex) counterparts(table *ruleTable, host string) []*ruleTable {
	switch root := table.cluster.Root; {
	case len(index.byHost[host]) > 0:
		return prefer(index.byHost[host], func(t *ruleTable) bool { return t.cluster.Root == root })
	case len(index.byRoot[root]) > 0:
		return index.byRoot[root]
	}
	return index.tables
}

// requestComparison compares the clusters of two trees, host by host.
type requestComparison struct {
	before, after exposureIndex
	diffs         map[[2]*ruleTable]*tableDiff
	stepsLeft     int
}

func compareRequests(before, after exposureIndex) (handovers []handover) {
	c := &requestComparison{before: before, after: after, diffs: map[[2]*ruleTable]*tableDiff{}}
	c.stepsLeft = max(minStepLimit, stepsPerRule*(len(before.served)+len(after.served)))
	for _, table := range after.tables {
		for _, host := range slices.Sorted(maps.Keys(table.hosts)) {
			handovers = append(handovers, c.compareHost(before.counterparts(table, host), table, table.rulesOf(host)[0])...)
		}
	}

	// The requests for a removed host may now go to a wildcard.
	for _, old := range before.tables {
		for _, host := range slices.Sorted(maps.Keys(old.hosts)) {
			tables := after.byRoot[old.cluster.Root]
			if len(tables) == 0 {
				tables = after.counterparts(old, host)
			}
			if slices.ContainsFunc(tables, func(t *ruleTable) bool { return t.hosts[host] != nil }) {
				continue
			}

			for _, table := range tables {
				handovers = append(handovers, c.compareHost([]*ruleTable{old}, table, old.rulesOf(host)[0])...)
			}
		}
	}
	return handovers
}

// compareHost compares the host of a rule with the old table that it has lost the least against.
func (c *requestComparison) compareHost(old []*ruleTable, table *ruleTable, example *exposure) (least []handover) {
	leastLosses := math.MaxInt
	for _, before := range old {
		key := [2]*ruleTable{before, table}
		if c.diffs[key] == nil {
			c.diffs[key] = &tableDiff{before, table, map[string][]*exposure{}, &c.stepsLeft}
		}

		handovers := c.diffs[key].compareHost(example)
		if len(handovers) == 0 {
			return nil
		}

		losses := len(slices.DeleteFunc(slices.Clone(handovers), func(h handover) bool { return !h.isLoss() }))
		if losses < leastLosses {
			least = handovers
			leastLosses = losses
		}
	}
	return least
}
