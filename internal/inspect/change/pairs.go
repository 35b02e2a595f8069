package change

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/check"
	"minato/internal/inspect/explain/policy"
	"minato/internal/model"
	"minato/internal/model/netpol"
	"minato/internal/text/plural"
)

// The limit on evaluations keeps the cost linear even if every workload has its own policy, and all of them change.
const (
	minEvaluationLimit  = 250_000
	evaluationsPerGroup = 100
)

// comparePairs notes which workloads policies now keep from which Service ports, or let through.
func (c *comparison) comparePairs() {
	seen := map[string]bool{}
	for _, cluster := range c.after.Merged {
		old := c.findOldCluster(cluster)
		if old == nil {
			continue
		}

		diff := diffPairs(old, cluster)
		c.result.Base.NumEvaluations += diff.numEvaluations
		if diff.isTruncated {
			c.result.NotChecked = append(c.result.NotChecked,
				"some pairs of workloads and Services, because too many policies have changed")
		}

		var entries []check.Entry
		for _, pair := range diff.pairs {
			name, _, _ := strings.Cut(pair.To[0], ":")
			for _, names := range [][]string{pair.From, pair.To} {
				for i := range names {
					names[i] = cluster.Set.Placeholders.Restore(names[i])
				}
			}

			if key := fmt.Sprint(pair); !seen[key] {
				seen[key] = true
				pair.Root = cluster.Root
				c.result.Base.Pairs = append(c.result.Base.Pairs, pair)
			}
			service := explain.ServiceRef(explain.ParseObjectName(name))
			entries = append(entries, newEntry(check.Note, model.ReachabilityChanged, service, describePair(pair)))
		}
		c.add(cluster, entries)
	}
}

func describePair(pair check.Pair) string {
	verb := map[check.PairChange]string{
		check.PairLost:        "can no longer reach",
		check.PairMayBeLost:   "may no longer reach",
		check.PairGained:      "can now reach",
		check.PairMayBeGained: "may now reach",
	}[pair.Change]
	return fmt.Sprintf("%s %s %s", plural.List(pair.From, 8), verb, plural.List(pair.To, 8))
}

// findOldCluster returns the old cluster of the same name, or else the one that shares the most Services. Among equals,
// it prefers the same policies. It returns nil if none shares a Service.
func (c *comparison) findOldCluster(cluster *Cluster) (best *Cluster) {
	if i := slices.IndexFunc(c.before.Merged, func(old *Cluster) bool { return old.Root == cluster.Root }); i >= 0 {
		return c.before.Merged[i]
	}

	bestScore := 0
	policies := encodePolicies(cluster.World.Pods.NetworkPolicies(""))
	for _, old := range c.before.Merged {
		score := 0
		for service := range cluster.World.Snapshot.Services() {
			if old.has(explain.ServiceRef(service.Name)) {
				score += 2
			}
		}
		if score > 0 && slices.Equal(encodePolicies(old.World.Pods.NetworkPolicies("")), policies) {
			score++
		}

		if score > bestScore {
			best = old
			bestScore = score
		}
	}
	return best
}

// pairDiff is the result of comparing the policies' verdicts in two clusters.
type pairDiff struct {
	pairs          []check.Pair
	numEvaluations int
	isTruncated    bool
}

// diffPairs compares the verdicts for the workloads and Service ports that both clusters have. It evaluates one member
// of each group, and only if the client or the server has changed in a way that policies can see.
func diffPairs(before, after *Cluster) (diff pairDiff) {
	clients, servers := groupEnds(before, after)
	changedClients := slices.DeleteFunc(slices.Clone(clients), func(g *group) bool { return !g.hasChanged })
	limit := max(minEvaluationLimit, evaluationsPerGroup*(len(clients)+len(servers)))

	indexByClients := map[string]int{}
	for _, server := range servers {
		candidates := changedClients
		if server.hasChanged {
			candidates = clients
		}
		if diff.numEvaluations+len(candidates) > limit {
			diff.isTruncated = true
			continue
		}
		diff.numEvaluations += len(candidates)

		affected := map[check.PairChange][]*group{}
		for _, client := range candidates {
			if change := classify(allows(client.before, server.before), allows(client.after, server.after)); change != "" {
				affected[change] = append(affected[change], client)
			}
		}

		// Service ports with the same change for the same clients share a Pair.
		for _, change := range slices.Sorted(maps.Keys(affected)) {
			key := string(change)
			for _, client := range affected[change] {
				key += "\n" + client.names[0]
			}

			i, exists := indexByClients[key]
			if !exists {
				i = len(diff.pairs)
				indexByClients[key] = i
				diff.pairs = append(diff.pairs, check.Pair{Change: change, From: memberNames(affected[change])})
			}
			diff.pairs[i].To = append(diff.pairs[i].To, server.names...)
		}
	}

	for _, pair := range diff.pairs {
		slices.Sort(pair.To)
	}
	return diff
}

func memberNames(groups []*group) (names []string) {
	for _, g := range groups {
		names = append(names, g.names...)
	}
	slices.Sort(names)
	return names
}

// allows reports whether a pod of the client may connect to a backend of the server.
func allows(client, server []end) netpol.Tristate {
	verdict := netpol.No
	for _, from := range client {
		for _, to := range server {
			verdict = max(verdict, policy.Allows(from.PodView, to.PodView, to.port, to.protocol))
		}
	}
	return verdict
}

func classify(before, after netpol.Tristate) check.PairChange {
	switch {
	case before == netpol.Yes && after == netpol.No:
		return check.PairLost
	case before > after:
		return check.PairMayBeLost
	case before == netpol.No && after == netpol.Yes:
		return check.PairGained
	case before < after:
		return check.PairMayBeGained
	}
	return ""
}
