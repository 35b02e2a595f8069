package promises

import (
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
)

func TestAListOnlyGrows(t *testing.T) {
	const first = "down:\nup: --host --nodes\n"
	for _, c := range []struct {
		today      Set
		gone, then string
	}{
		{Set{"up": {"--nodes", "--host"}, "down": nil}, "", first},
		{Set{"up": {"--nodes", "--host", "--new"}, "down": nil, "new": nil}, "",
			"down:\nnew:\nup: --host --new --nodes\n"},
		{Set{"up": {"--nodes", "--new"}, "down": nil}, "up: --host\n", first},
		{Set{"up": {"--nodes", "--host"}}, "down:\n", first},
	} {
		file := filepath.Join(t.TempDir(), "list.txt")
		if err := os.WriteFile(file, []byte(first), 0o600); err != nil {
			t.Fatal(err)
		}
		for i, want := range []string{first, c.then} {
			err := check(file, c.today, i == 1)
			if (err == nil) != (c.gone == "") || err != nil && !strings.HasSuffix(err.Error(), "gone:\n"+c.gone) {
				t.Errorf("%v: %v, want %q to be gone", c.today, err, c.gone)
			}
			if got, _ := os.ReadFile(file); string(got) != want {
				t.Errorf("%v: the list is %q, want %q", c.today, got, want)
			}
		}
	}
}

func TestFieldsAndLabelsAreFound(t *testing.T) {
	type Inner struct {
		Addr netip.Addr `json:"addr,omitzero"`
	}
	type row struct {
		Inner
		Hidden bool    `json:"-"`
		Items  []Inner `json:"items"`
		Next   *row
	}
	s := Set{}
	s.AddJSON("rows", reflect.TypeFor[[]row]())
	s.AddMetrics("", "# HELP a_total x=\"y\"\n# TYPE a_total counter\na_total{b=\"1,c=\\\"\",d=\"\"} 1\n")
	const want = "a_total: b d is=counter\nrows: Next=object addr=string is=[object] items=[object]\n" +
		"rows .items: addr=string\n"
	if s.String() != want {
		t.Errorf("got\n%swant\n%s", s, want)
	}
}
