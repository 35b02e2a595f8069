package model

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var updatePage = flag.Bool("update-page", false, "write the codes into the reference")

func TestEachCodeHasOneRowInTheTable(t *testing.T) {
	source, err := os.ReadFile("code.go")
	if err != nil {
		t.Fatal(err)
	}
	var declared, described []string
	for _, m := range regexp.MustCompile(`Code = "(\w+)"`).FindAllSubmatch(source, -1) {
		declared = append(declared, string(m[1]))
	}
	for _, g := range CodeTable() {
		for _, row := range g.Codes {
			described = append(described, string(row.Code))
		}
	}
	if !slices.Equal(declared, described) {
		t.Errorf("code.go declares\n%v\nbut CodeTable has\n%v", declared, described)
	}
}

func TestTheReferenceListsAllCodes(t *testing.T) {
	const file = "../../docs/reference/findings.md"
	page, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	want, _, _ := strings.Cut(string(page), "\n## ")
	for _, g := range CodeTable() {
		want += fmt.Sprintf("\n## %s\n\n| Code | Meaning |\n|---|---|\n", g.Title)
		for _, row := range g.Codes {
			want += fmt.Sprintf("| `%s` | %s |\n", row.Code, row.Meaning)
		}
	}
	if *updatePage {
		err = os.WriteFile(file, []byte(want), 0o644)
	} else if string(page) != want {
		err = errors.New("the page is outdated; run this test with -update-page")
	}
	if err != nil {
		t.Error(err)
	}
}
