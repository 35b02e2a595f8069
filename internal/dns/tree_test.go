package dns

import (
	"fmt"
	"hash/maphash"
	"testing"
)

func TestDeletedNamesLeaveNothingInTheTree(t *testing.T) {
	const names = 5000
	e := (&tree{seed: maphash.MakeSeed()}).edit()
	for i := range names {
		e.put(&entry{name: fmt.Sprint(i)})
	}
	full := e.t
	e = full.edit()
	for i := range names {
		e.delete(fmt.Sprint(i))
		e.delete(fmt.Sprint("unknown", i))
		if next := fmt.Sprint(i + 1); i+1 < names && e.find(next) == nil {
			t.Fatalf("%s is gone with %d", next, i)
		}
	}
	if e.t.branches != [1 << rootBits]*branch{} {
		t.Error("an empty tree has branches")
	}
	for i := range names {
		if full.find(fmt.Append(nil, i)) == nil {
			t.Fatalf("the earlier tree has lost %d", i)
		}
	}
}
