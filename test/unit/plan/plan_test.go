// Package plan_test runs scripts from YAML to plans: what one node programs and what names resolve to, for the
// objects of a manifest. It needs no kernel and no API server, and checks nothing but text.
package plan_test

import (
	"bytes"
	"flag"
	"fmt"
	"os"
	"strings"
	"testing"

	"minato/internal/dataplane/nftables"
	"minato/internal/dns"
	"minato/internal/model"
	"minato/internal/source"
	"minato/test/kit/filesource"
	"minato/test/kit/scripttest"
)

var update = flag.Bool("update", false, "write what comes out into the scripts")

// TestScripts runs testdata/*.txtar, one behaviour each. in.yaml holds the objects, beside three nodes; a file named
// "nftables NODE" holds the plan of that node, and "dns" the records.
func TestScripts(t *testing.T) {
	nodes, err := os.ReadFile("testdata/nodes.yaml")
	if err != nil {
		t.Fatal(err)
	}
	scripttest.Scripts{Dir: "testdata", MinScripts: 12, Update: *update}.Run(t, func(t *testing.T) scripttest.SectionFunc {
		var objects filesource.Objects
		if err := objects.Parse("nodes.yaml", nodes); err != nil {
			t.Fatal(err)
		}
		b := source.NewBuilder()
		return func(name string, text []byte) (string, bool) {
			if name == "in.yaml" {
				if err := objects.Parse(name, text); err != nil {
					t.Fatal(err)
				}
				objects.Populate(b)
				return "", false
			}
			if !b.Current().Complete {
				t.Fatal("the script has no in.yaml before its plan")
			}
			return plan(t, b.Current(), name), true
		}
	})
}

// plan prints one plan of a snapshot. The Service kube-dns is answered on the node itself, as it is in a cluster.
func plan(t *testing.T, s *model.Snapshot, what string) string {
	var got bytes.Buffer
	var err error
	if name, ok := strings.CutPrefix(what, "nftables "); ok {
		n := s.NodeByName(name)
		if n == nil {
			t.Fatalf("there is no node %s", name)
		}
		err = nftables.NewPlan(s.ForNode(n),
			map[model.ServiceName]bool{{Namespace: "kube-system", Name: "kube-dns"}: true}).WriteText(
			&got)
	} else if what == "dns" {
		err = records(t, s, &got)
	} else {
		err = fmt.Errorf("%q is no plan", what)
	}
	if err != nil {
		t.Fatal(err)
	}
	return got.String()
}

func records(t *testing.T, s *model.Snapshot, w *bytes.Buffer) error {
	table, err := dns.NewTable(dns.Zone{Domain: "cluster.local"})
	if err != nil {
		return err
	}
	if err := table.Publish(t.Context(), s, nil); err != nil {
		return err
	}
	return table.WriteText(w)
}
