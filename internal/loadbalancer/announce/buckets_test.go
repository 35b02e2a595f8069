package announce

import (
	"crypto/sha256"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
)

func drawMembers(r *rand.Rand, nodes, most int) (all []DSRMember) {
	for range nodes {
		all = append(all, DSRMember{Node: fmt.Sprint("node", r.Uint32()), HasEndpoint: true, Weight: 1 + r.IntN(most)})
	}
	return all
}

func TestEachNodeGetsItsShareOfTheBuckets(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for range 300 {
		members, total := drawMembers(r, 1+r.IntN(20), 5), 0
		members = append(members, DSRMember{Node: "terminating", HasEndpoint: true}, DSRMember{Node: "empty"})
		for _, m := range members {
			total += m.Weight
		}
		shares := DSRPort{Members: members}.TrafficShares()
		for _, m := range members {
			got, want := shares[m.Node]*NumBuckets, float64(NumBuckets*m.Weight)/float64(total)
			if math.Abs(got-want) > max(2, want/10) || want == 0 && got > 0 {
				t.Fatalf("%s has %.0f buckets, want %.1f, among %v", m.Node, got, want, members)
			}
		}
	}
}

// lostBuckets counts the buckets whose first node is no longer in their order.
func lostBuckets(before, after []DSRMember) (n int) {
	next := BucketOrders(after)
	for b, order := range BucketOrders(before) {
		if !slices.Contains(next[b], order[0]) {
			n++
		}
	}
	return n
}

func TestInASmallClusterEveryNodeStaysInEveryOrder(t *testing.T) {
	r := rand.New(rand.NewPCG(3, 4))
	for range 100 {
		before := drawMembers(r, 1+r.IntN(MaxNodesPerBucket), 9)
		after := slices.Clone(before)
		for i := range after {
			after[i].Weight = r.IntN(3) * r.IntN(9)
			after[i].HasEndpoint = after[i].Weight > 0 || r.IntN(2) == 0
		}
		if n := lostBuckets(before, after); n > 0 {
			t.Fatalf("%d buckets are lost from %v to %v", n, before, after)
		}
	}
}

func TestInALargeClusterFewBucketsLoseTheirNode(t *testing.T) {
	r := rand.New(rand.NewPCG(5, 6))
	for _, c := range []struct {
		name              string
		terminating, more int
		most              float64
	}{{"a node joins", 0, 1, 0}, {"a quarter is replaced", 5, 5, 0.001}, {"the nodes double", 0, 20, 0.03},
		{"the nodes quadruple", 0, 60, 0.2}} {
		const rounds = 20
		lost := 0
		for range rounds {
			before := drawMembers(r, 20, 1)
			after := slices.Concat(before, drawMembers(r, c.more, 1))
			for i := range c.terminating {
				after[i].Weight = 0
			}
			lost += lostBuckets(before, after)
		}
		part := float64(lost) / rounds / NumBuckets
		t.Logf("%s: %.2f%% are lost", c.name, 100*part)
		if part > c.most {
			t.Fail()
		}
	}
}

// Agents of two releases would reset connections if their orders differed.
func TestTheOrdersNeverChange(t *testing.T) {
	orders := BucketOrders(append(drawMembers(rand.New(rand.NewPCG(7, 8)), 6, 4), DSRMember{Node: "a", HasEndpoint: true},
		DSRMember{Node: "b"}, DSRMember{Node: "c"}))
	if got := fmt.Sprintf("%.8x", sha256.Sum256(fmt.Append(nil, orders))); got != "3ecf12af9d736f7a" {
		t.Errorf("their checksum is %s", got)
	}
}
