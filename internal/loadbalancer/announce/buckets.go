package announce

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"math/rand/v2"
	"slices"

	"minato/internal/model"
)

// Agents of all releases must agree on the orders, so neither these numbers nor the hashes may change.
const (
	// NumBuckets is the number of groups into which the kernel hashes clients, by their addresses and ports.
	NumBuckets = 256
	// MaxNodesPerBucket is the number of nodes that are asked for a connection at most.
	MaxNodesPerBucket = 8
	// maxFinalists is the number of a bucket's best nodes among which balance chooses.
	maxFinalists = 3
)

// BucketOrders returns, for each bucket, the indexes of the members in the order in which they are asked for a
// connection. The first one gets the new connections.
//
// The order comes from rendezvous hashing, in which each endpoint draws a lot for its node. So after a change, the node
// that has a bucket's older connections is usually the second one. A host without a weight keeps one lot, and so stays
// near its place.
func BucketOrders(members []DSRMember) (orders [NumBuckets][]int) {
	scores := make([][NumBuckets]uint64, len(members))
	for i, m := range members {
		seed := sha256.Sum256([]byte(m.Node))
		lots := rand.NewPCG(binary.BigEndian.Uint64(seed[:]), binary.BigEndian.Uint64(seed[8:]))
		for n := range max(m.Weight, 1) * NumBuckets {
			scores[i][n%NumBuckets] = max(scores[i][n%NumBuckets], lots.Uint64())
		}
	}

	var best [NumBuckets][]int
	for b := range orders {
		orders[b] = make([]int, len(members))
		for i := range members {
			orders[b][i] = i
		}
		slices.SortFunc(orders[b], func(i, j int) int {
			return cmp.Or(model.CompareBool(members[j].HasEndpoint, members[i].HasEndpoint),
				cmp.Compare(scores[j][b], scores[i][b]))
		})
		for _, i := range orders[b] {
			if members[i].Weight > 0 && len(best[b]) < maxFinalists {
				best[b] = append(best[b], i)
			}
		}
	}

	for b, first := range balanceBuckets(members, &best) {
		orders[b] = slices.Insert(slices.DeleteFunc(orders[b], func(i int) bool { return i == first }), 0, first)
	}

	for b := range orders {
		orders[b] = orders[b][:min(len(members), MaxNodesPerBucket)]
		slices.SortStableFunc(orders[b], func(i, j int) int { // a dead node would hide those after it
			return model.CompareBool(members[i].MissesHeartbeats, members[j].MissesHeartbeats)
		})
	}
	return orders
}

// balanceBuckets chooses one of the best nodes for each bucket, or returns nil if no node has a weight. With so few buckets,
// the lots alone would miss a node's share by a fifth. Each move lowers the sum of buckets²/weight, so the loop ends.
func balanceBuckets(members []DSRMember, finalists *[NumBuckets][]int) (chosen []int) {
	if len(finalists[0]) == 0 {
		return nil
	}

	bucketCounts := make([]int, len(members))
	for _, nodes := range finalists {
		chosen = append(chosen, nodes[0])
		bucketCounts[nodes[0]]++
	}

	for moved := true; moved; {
		moved = false
		for b, nodes := range finalists {
			for _, to := range nodes {
				if from := chosen[b]; (2*bucketCounts[to]+1)*members[from].Weight < (2*bucketCounts[from]-1)*members[to].Weight {
					bucketCounts[from]--
					bucketCounts[to]++
					chosen[b] = to
					moved = true
				}
			}
		}
	}
	return chosen
}
