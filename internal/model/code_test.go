package model

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
)

var updatePage = flag.Bool("update-page", false, "write the codes into the reference")

func TestTheReferenceListsAllCodes(t *testing.T) {
	const file = "../../docs/reference/findings.md"
	code, codeErr := os.ReadFile("code.go")
	page, err := os.ReadFile(file)
	if err := errors.Join(codeErr, err); err != nil {
		t.Fatal(err)
	}
	want, _, _ := strings.Cut(string(page), "\n## ")
	for _, m := range regexp.MustCompile(`// (.*)\.\nconst \(|Code = "(\w+)" +// (.*)`).FindAllSubmatch(code, -1) {
		if m[1] != nil {
			want += fmt.Sprintf("\n## %s\n\n| Code | Meaning |\n|---|---|\n", m[1])
		} else {
			want += fmt.Sprintf("| `%s` | %s |\n", m[2], m[3])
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
