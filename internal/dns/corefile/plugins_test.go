package corefile

import (
	"flag"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"minato/internal/model"
)

var updatePage = flag.Bool("update-page", false, "write the plugins and codes into the reference")

func TestTheReferenceListsPluginsAndCodes(t *testing.T) {
	const file = "../../../docs/reference/dns.md"
	page, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	names := map[string][]string{} // by their text
	for _, p := range plugins {
		names[p.doc] = append(names[p.doc], p.name)
	}
	var directives, codes string
	for _, p := range plugins {
		if names[p.doc][0] == p.name {
			directives += fmt.Sprintf("| `%s` | %s |\n", strings.Join(names[p.doc], "`, `"), p.doc)
		}
	}
	for _, code := range slices.Sorted(maps.Keys(harmlessWarnings)) {
		codes += fmt.Sprintf("| `%s` | %s |\n", code, harmlessWarnings[code])
	}
	want := string(page)
	for head, rows := range map[string]string{"| Supported |\n": directives, "| Harmless difference |\n": codes} {
		table := regexp.MustCompile(regexp.QuoteMeta(head) + `(\|.*\n)+`)
		if !table.MatchString(want) {
			t.Fatalf("the page has no table with %s", head)
		}
		want = table.ReplaceAllLiteralString(want, head+"|---|---|\n"+rows)
	}
	if *updatePage {
		if err := os.WriteFile(file, []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
	} else if want != string(page) {
		t.Error("the page is outdated; run this test with -update-page")
	}
}

func TestOnlyListedWarningsAreHarmless(t *testing.T) {
	mounting := host
	mounting.PodsUnavailable, mounting.CoreDNSHasFile = true, func(file string) bool { return file == "/mounted" }
	for lines, want := range map[string]struct {
		code   model.DNSCode // "": it blocks
		advice string
	}{
		"autopath @kubernetes":           {codeAutopathIgnored, "ndots: 2"},
		"autopath my-resolv.conf":        {},
		"log . {combined}":               {code: codeLogFormatIgnored},
		"trace zipkin a:1 {; every 9; }": {code: codeDiagnosticsIgnored},
		"dnstap":                         {},
		"proxy . 192.0.2.1 {; spray; }":  {},
		"hosts dummy.hosts corp.test":    {code: codeHostsFileMissing},
		"hosts /mounted corp.test":       {advice: "copy them"},
		"file db corp.test":              {advice: "server block `corp.test` the line `forward . CLUSTER-IP`"},
		"file db":                        {},
		"k8s_external local":             {},
		"k8s_gateway a.test b.test":      {advice: "`a.test b.test`"},

		"}; corp {; view v {; expr type() == 'A'; }":                             {advice: "`corp`"},
		"}; corp {; view v {; expr incidr(client_ip(), '10.0.0.0/8'); }":         {advice: "stay with CoreDNS"},
		"kubernetes cluster.local {; pods verified; }":                           {advice: "dns.watchPods=true"},
		"kubernetes cluster.local; }; corp {; kubernetes {; ttl 60; upstream; }": {code: codeClusterTTLShared},
		"kubernetes cluster.local; }; corp {; kubernetes {; noendpoints; }":      {advice: "this one {noendpoints}"},
	} {
		c, err := Parse(strings.ReplaceAll(". {; "+lines+"; }", "; ", "\n"), nil, mounting)
		if err != nil || len(c.Warnings) != 1 {
			t.Fatalf("%s: got %+v, %v", lines, c, err)
		}
		got := c.Warnings[0]
		if got.Code != want.code || IsHarmless(got) != (want.code != "") || !strings.Contains(got.Advice, want.advice) ||
			want.advice == "" && got.Advice != "" {
			t.Errorf("%s: got %#v, want %+v", lines, got, want)
		}
	}
}

func TestTheLowestTTLHoldsForAllServerBlocks(t *testing.T) {
	const text = "a {\nkubernetes {\nttl %d\n}\n}\nb {\nkubernetes {\nttl %d\n}\n}"
	for ttls, want := range map[[2]int]int{{30, 60}: 30, {60, 30}: 30, {0, 30}: -1} {
		if got := parse(t, fmt.Sprintf(text, ttls[0], ttls[1]), nil).Cluster.TTL; got != want {
			t.Errorf("%v: got %d, want %d", ttls, got, want)
		}
	}
}
