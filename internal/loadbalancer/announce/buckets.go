package announce

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"math/rand/v2"
	"slices"

	"minato/internal/model"
)

// Agents of all releases must compute the same bucket orders, so neither these constants nor the hashes may change.
const (
	// NumBuckets is the number of buckets into which the kernel hashes connections, by client address and port.
	NumBuckets = 256
	// MaxNodesPerBucket is the maximum number of nodes that are tried for one connection.
	MaxNodesPerBucket = 8
	// maxFirstNodeCandidates is how many of a bucket's highest-scoring nodes are considered for receiving its new
	// connections.
	maxFirstNodeCandidates = 3
)

// BucketOrders returns, for each bucket, the indexes of the members in the order in which they are tried for a
// connection. The first member receives the bucket's new connections.
//
// The order comes from rendezvous hashing. After a membership change, the node that holds a bucket's existing
// connections is therefore usually the second one.
func BucketOrders(members []DSRMember) (orders [NumBuckets][]int) {
	scores := bucketScores(members)

	// Rank each bucket's members: nodes with endpoints first, then by descending score. The first few members with a
	// weight above 0 become the bucket's finalists, of which balanceBuckets chooses one to receive new connections.
	var finalists [NumBuckets][]int
	for bucket := range orders {
		compare := func(i, j int) int {
			return cmp.Or(
				model.CompareBool(members[j].HasEndpoint, members[i].HasEndpoint),
				cmp.Compare(scores[j][bucket], scores[i][bucket]),
			)
		}

		for i, member := range members {
			orders[bucket] = keepBest(orders[bucket], i, MaxNodesPerBucket, compare)
			if member.Weight > 0 {
				finalists[bucket] = keepBest(finalists[bucket], i, maxFirstNodeCandidates, compare)
			}
		}
	}

	// Move the member that was chosen for each bucket to the front.
	for bucket, chosen := range balanceBuckets(members, &finalists) {
		others := slices.DeleteFunc(orders[bucket], func(i int) bool { return i == chosen })
		orders[bucket] = slices.Insert(others, 0, chosen)
	}

	// Limit each order to MaxNodesPerBucket nodes. Nodes that miss heartbeats go last, because a dead node would not pass
	// packets on to the nodes after it.
	for bucket := range orders {
		orders[bucket] = orders[bucket][:min(len(members), MaxNodesPerBucket)]
		slices.SortStableFunc(orders[bucket], func(i, j int) int {
			return model.CompareBool(members[i].MissesHeartbeats, members[j].MissesHeartbeats)
		})
	}
	return orders
}

// keepBest inserts a member into a sorted list, and cuts the list to limit members.
func keepBest(best []int, member, limit int, compare func(i, j int) int) []int {
	if len(best) == limit && compare(member, best[limit-1]) > 0 {
		return best
	}

	position, _ := slices.BinarySearchFunc(best, member, compare)
	best = slices.Insert(best, position, member)
	return best[:min(len(best), limit)]
}

// bucketScores returns each member's score for each bucket, by weighted rendezvous hashing. The score is the highest of
// Weight pseudo-random numbers, which are seeded with the node's name. Weight 0 counts as 1, so that a node whose last
// endpoint terminates stays near its previous position in the order.
func bucketScores(members []DSRMember) [][NumBuckets]uint64 {
	scores := make([][NumBuckets]uint64, len(members))
	for i, member := range members {
		seed := sha256.Sum256([]byte(member.Node))
		rng := rand.NewPCG(binary.BigEndian.Uint64(seed[:]), binary.BigEndian.Uint64(seed[8:]))
		for draw := range max(member.Weight, 1) * NumBuckets {
			bucket := draw % NumBuckets
			scores[i][bucket] = max(scores[i][bucket], rng.Uint64())
		}
	}
	return scores
}

// balanceBuckets chooses, for each bucket, the finalist that receives its new connections. It makes each member's share
// of the buckets match its share of the total weight; with only 256 buckets, hashing alone would miss that share by
// about 20%. It returns nil if all weights are 0.
func balanceBuckets(members []DSRMember, finalists *[NumBuckets][]int) (chosen []int) {
	if len(finalists[0]) == 0 {
		return nil
	}

	// Start with the highest-scoring finalist of each bucket.
	bucketCounts := make([]int, len(members))
	for _, nodes := range finalists {
		chosen = append(chosen, nodes[0])
		bucketCounts[nodes[0]]++
	}

	// The imbalance is the sum of bucketCount²/weight over all members. Move a bucket to another finalist if the imbalance
	// falls more at the old member (gain) than it rises at the new one (cost). Both are multiplied by the two weights to
	// avoid division. Every move lowers the imbalance, so the loop terminates.
	for moved := true; moved; {
		moved = false
		for bucket, nodes := range finalists {
			for _, to := range nodes {
				from := chosen[bucket]
				cost := (2*bucketCounts[to] + 1) * members[from].Weight
				gain := (2*bucketCounts[from] - 1) * members[to].Weight
				if cost < gain {
					bucketCounts[from]--
					bucketCounts[to]++
					chosen[bucket] = to
					moved = true
				}
			}
		}
	}
	return chosen
}
