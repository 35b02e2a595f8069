//go:build linux

package main

import (
	"os/exec"
	"testing"

	"minato/test/kit/testenv"
)

func TestOnlyResultsMayChangeWithoutANewVersion(t *testing.T) {
	testenv.RequireBinary(t, "git")
	const functions = `write() { mkdir -p "${1%/*}"; echo x >>"$1"; }
		commit() { git add -A; git -c user.name=test -c user.email=test@example.com commit -qm x; }
	`
	for change, want := range map[string]string{
		"write " + resultsFile:                    "the same",
		"write " + pageFile + "; commit":          "the same",
		"write b/testdata/fuzz/FuzzB/new":         "the same",
		"write a/testdata/fuzz/FuzzA/new; commit": "another",
		"write a/a.go; commit":                    "another",
		"write a/a.go":                            "none",
		"write b/testdata/new":                    "none",
		"rm a/testdata/fuzz/FuzzA/old":            "none",
	} {
		t.Run(change, func(t *testing.T) {
			t.Chdir(t.TempDir())
			t.Setenv("GIT_CONFIG_GLOBAL", "/dev/null")
			after := func(script string) (string, error) {
				if out, err := exec.Command("sh", "-ec", functions+script).CombinedOutput(); err != nil {
					t.Fatalf("%s: %v\n%s", script, err, out)
				}
				return version()
			}
			first, err := after("git init -q; write a/a.go; write a/testdata/fuzz/FuzzA/old; commit")
			if err != nil {
				t.Fatal(err)
			}
			got := "another"
			second, err := after(change)
			if err != nil {
				got = "none"
			} else if second == first {
				got = "the same"
			}
			if got != want {
				t.Errorf("the version is %s (%q, then %q, %v), want %s", got, first, second, err, want)
			}
		})
	}
}
