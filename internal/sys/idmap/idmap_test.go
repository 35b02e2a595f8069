package idmap

import "testing"

func TestAMapHasTheIdsOfItsLines(t *testing.T) {
	for text, missing := range map[string]int64{
		"         0       1000          1\n         1     100000      65536\n": 65537,
		"1 100000 999\n0 1000 1\n2000 200000 5\n":                              1000,
		"0 1000 1\n": 1,
	} {
		if m := Parse([]byte(text)); !m.IsPartial() || m.FirstMissing() != missing || m.Has(missing) || !m.Has(missing-1) {
			t.Errorf("%q: got %v, want the ids below %d", text, m, missing)
		}
	}
	for _, text := range []string{"", "0 0 4294967295\n"} {
		if m := Parse([]byte(text)); m.IsPartial() || !m.Has(1<<31) {
			t.Errorf("%q: got %v, want all ids", text, m)
		}
	}
}
