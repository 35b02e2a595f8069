package dns

import (
	"fmt"
	"testing"
)

func TestDeletedNamesLeaveNothingInTheTree(t *testing.T) {
	const names = 5000
	e := newTree(nil).startEdit()
	for i := range names {
		e.names.put(&nameEntry{name: fmt.Sprint(i)})
	}
	full := e.tree
	e = full.startEdit()
	for i := range names {
		e.names.delete(fmt.Sprint(i))
		e.names.delete(fmt.Sprint("unknown", i))
		if next := fmt.Sprint(i + 1); i+1 < names && e.names.find([]byte(next)) == nil {
			t.Fatalf("%s is gone with %d", next, i)
		}
	}
	if e.names.branches != [1 << rootBits]*branch[*nameEntry]{} {
		t.Error("an empty tree has branches")
	}
	for i := range names {
		if full.names.find(fmt.Append(nil, i)) == nil {
			t.Fatalf("the earlier tree has lost %d", i)
		}
	}
}
