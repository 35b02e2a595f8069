package layout_test

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"minato/internal/text/layout"
)

func printTable(t *testing.T, width int, name, detail string) string {
	t.Helper()
	table := layout.Table{Width: width, Header: []string{"NAME", "COUNT"}, DetailHeader: "DETAIL"}
	table.AddRowWithDetail(detail, name, "7")
	table.AddRowWithDetail("", "web", "12")

	var out strings.Builder
	if err := table.Print(&out); err != nil {
		t.Fatal(err)
	}
	return out.String()
}

func TestATableAdaptsToTheWidth(t *testing.T) {
	for width, want := range map[int]string{
		0: `
NAME                COUNT   DETAIL
shop/cart-service   7       egress denied by NetworkPolicy shop/deny
web                 12
`,
		60: `
NAME                COUNT   DETAIL
shop/cart-service   7       egress denied by NetworkPolicy
                            shop/deny
web                 12
`,
		50: `
NAME                COUNT
shop/cart-service   7
  egress denied by NetworkPolicy shop/deny
web                 12
`,
		22: `
NAME             COUNT
shop/            7
cart-service
  egress denied by
  NetworkPolicy
  shop/deny
web              12
`,
	} {
		got := printTable(t, width, "shop/cart-service", "egress denied by NetworkPolicy shop/deny")
		if diff := cmp.Diff(want, "\n"+got); diff != "" {
			t.Errorf("width %d (-want +got):\n%s", width, diff)
		}
	}
}

func TestATableFitsEveryWidthAndLosesNoText(t *testing.T) {
	for width := len("NAME   COUNT"); width < 150; width++ {
		got := printTable(t, width, strings.Repeat("港", 40), strings.Repeat("x", 90))
		if strings.Count(got, "港") != 40 || strings.Count(got, "x") != 90 {
			t.Fatalf("width %d loses text:\n%s", width, got)
		}
		for line := range strings.SplitSeq(got, "\n") {
			if layout.Width(line) > width {
				t.Fatalf("%q is wider than %d", line, width)
			}
		}
	}
}

func TestATableEscapesItsCells(t *testing.T) {
	got := printTable(t, 80, "a\x1b[2J\nb", "c\rd")
	if !strings.Contains(got, `a\x1b[2J\nb   7       c\rd`) {
		t.Errorf("got %q", got)
	}
}
