package regexquota

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"minato/internal/model"
	"minato/internal/text/regexsize"
)

// The objects are as old as their numbers, and alternate between two namespaces.
func meta(number int) model.ObjectMeta {
	name := model.ObjectName{Namespace: fmt.Sprint("n", number%2), Name: fmt.Sprint(number)}
	return model.ObjectMeta{Ref: model.ObjectRef{Kind: "Ingress", ObjectName: name}, Created: time.Unix(int64(number), 0)}
}

func TestTheOldestObjectsThatFitAreAdmittedAfterAnyChanges(t *testing.T) {
	const limit = regexsize.MaxNamespaceExpansion
	for seed := range uint64(200) {
		random := rand.New(rand.NewPCG(seed, 0))
		var quota Quota
		var steps [10]int
		var wasRefused [10]bool
		for range 30 {
			var edited []int
			for range 1 + random.IntN(3) {
				n := random.IntN(len(steps))
				steps[n] = []int{0, 0, 1, limit / 4, limit / 2, limit, limit + 1}[random.IntN(7)]
				quota.Set(meta(n), steps[n])
				edited = append(edited, n)
			}
			changed := quota.Settle()

			var used [2]int
			for n := range steps {
				isRefused := used[n%2]+steps[n] > limit
				if !isRefused {
					used[n%2] += steps[n]
				}

				if quota.Refuses(meta(n).Ref) != isRefused {
					t.Fatalf("seed %d: with the steps %v, refusing %d should be %t", seed, steps, n, isRefused)
				}
				if isRefused != wasRefused[n] && !slices.Contains(edited, n) && !slices.Contains(changed, meta(n).Ref) {
					t.Fatalf("seed %d: the change of %d is not reported", seed, n)
				}
				wasRefused[n] = isRefused
			}
		}
	}
}
