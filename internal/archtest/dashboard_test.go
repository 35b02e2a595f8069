package archtest

import (
	"encoding/json"
	"go/ast"
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"minato/internal/model"
	"minato/internal/model/observed"
)

var (
	selected = regexp.MustCompile(`(\w+)\{`) // every metric in a query has a selector
	// Part 1 is the prefix that some packages add to all of their names.
	metricName = regexp.MustCompile(`^(coredns_|kubeproxy_|)(\w+?)(_bucket|_sum|_count)?$`)
)

func TestDashboardNamesOnlyMetricsThatExist(t *testing.T) {
	exported := map[string]bool{ // by the Prometheus client, for every program
		"process_resident_memory_bytes": true, "process_cpu_seconds_total": true,
	}
	for _, s := range sources(t) {
		ast.Inspect(s.ast, func(n ast.Node) bool {
			if l, ok := n.(*ast.BasicLit); ok {
				if name, err := strconv.Unquote(l.Value); err == nil {
					exported[name] = true
				}
			}
			return true
		})
	}
	text, err := os.ReadFile("../../deploy/monitoring/dashboard.json")
	if err != nil {
		t.Fatal(err)
	}
	var dashboard struct {
		Panels []struct {
			Title   string
			Targets []struct{ Expr string }
		}
	}
	if err := json.Unmarshal(text, &dashboard); err != nil || len(dashboard.Panels) == 0 {
		t.Fatalf("read the dashboard: %d panels, %v", len(dashboard.Panels), err)
	}
	for _, p := range dashboard.Panels {
		for _, target := range p.Targets {
			names := selected.FindAllStringSubmatch(target.Expr, -1)
			if len(names) == 0 {
				t.Errorf("%s: found no metric in %s", p.Title, target.Expr)
			}
			for _, n := range names {
				m := metricName.FindStringSubmatch(n[1])
				if !exported[m[2]] && !exported[m[1]+m[2]] {
					t.Errorf("%s: nothing exports the metric %s", p.Title, n[1])
				}
			}
		}
	}
}

func TestAlertsPanelsAndTheManualKnowEveryResponseCause(t *testing.T) {
	read := func(file string) string {
		text, err := os.ReadFile("../../" + file)
		if err != nil {
			t.Fatal(err)
		}
		return string(text)
	}

	definitions, manual := read("internal/model/responsecause.go"), read("docs/reference/ingress/monitoring.md")
	var failures []string
	for _, m := range regexp.MustCompile(`ResponseCause = "(\w+)"`).FindAllStringSubmatch(definitions, -1) {
		cause := m[1]
		isFailure := model.ResponseCause(cause).IsFailure()
		if isFailure {
			failures = append(failures, cause)
		}
		if d := observed.Diagnose(model.ResponseCause(cause)); d.Cause == cause || (d.Fix != "") != isFailure {
			t.Errorf("%s needs a description, and a fix only if it is a failure: %+v", cause, d)
		}
		if !strings.Contains(manual, "`"+cause+"`") {
			t.Errorf("the manual lacks the cause %s", cause)
		}
	}

	for _, file := range []string{"deploy/chart/files/traffic-alerts.yaml", "deploy/chart/files/dashboard.json"} {
		lists := regexp.MustCompile(`cause[=!]~\\?"([\w|]+)`).FindAllStringSubmatch(read(file), -1)
		if len(lists) == 0 {
			t.Errorf("%s selects no causes", file)
		}
		for _, list := range lists {
			if want := strings.Join(failures, "|"); list[1] != want {
				t.Errorf("%s selects %s, but the failures are %s", file, list[1], want)
			}
		}
	}
}
