//go:build linux

package walkthrough

import (
	"fmt"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"minato/internal/text/layout"
	"minato/test/kit/poll"
	"minato/test/kit/testenv"
	"minato/test/kit/world"
)

// TestExplainAndStatusFitATerminal asks in every way that explain answers, on a real terminal with 80 columns.
func TestExplainAndStatusFitATerminal(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	w := world.Start(t, world.Config{Up: []string{"--nodes", "2"}, Images: []string{"busybox"}})
	file, err := filepath.Abs("testdata/terminal.yaml")
	if err != nil {
		t.Fatal(err)
	}
	w.Kubectl(t, "apply", "-f", file)
	w.Kubectl(t, "wait", "--for=condition=Ready", "pod", "--all", "--timeout=2m")
	shell := w.Terminal(t, "/", "bash --norc --noediting")
	shell.Do(t, "stty cols 80 -echo; PS1=")

	const (
		rest    = `.*\n( .*\n)*` // of a labelled line
		failure = `^(probe: ` + rest + `)*verdict +refused` + rest + `cause +selector app=wbe`
		folded  = `(?m)^more +-v `
		full    = `(?m)^policy +Cluster `
	)
	expect := func(command string, patterns ...string) {
		t.Helper()
		poll.OKWithin(t, podTime, func() error { // until the nodes know the endpoints
			screen := shell.Do(t, "minato "+command)
			for _, p := range patterns {
				pattern, absent := strings.CutPrefix(p, "!")
				if regexp.MustCompile(pattern).MatchString(screen) == absent {
					return fmt.Errorf("%s: want %s:\n%s", command, p, screen)
				}
			}
			for line := range strings.SplitSeq(screen, "\n") {
				if layout.Width(line) > 80 {
					t.Fatalf("%s: %q is too wide", command, line)
				}
			}
			return nil
		})
	}
	for _, way := range []string{"", " --probe", " --kubeconfig " + w.Kubeconfig(), " -f " + file} {
		expect("explain web:80"+way, `(?m)^verdict +delivered`, `(?m)^backends .*web`, folded, "!"+full)
		expect("explain typo:80"+way, failure, folded, "!"+full)
		expect("explain typo:80 -v"+way, failure, full, "!"+folded)
	}
	expect("explain typo:80", `^verdict `+rest+`cause `+rest+`fix `+rest+`\nfrom `)
	w.Kubectl(t, "exec", "web-0", "--", "sh", "-c", "wget -qO- -T 10 web || true") // the page does not exist
	expect("flows", `^CLIENT +SERVICE +OUTCOME +COUNT`, `(?m)^default/web-0 +default/web:80 +ok +1$`)
	expect("show svc -n default", `^SERVICE +TYPE`, `(?m)^default/typo .* 0/0$`, "!kube-dns")
	expect("show frontends kube-dns -n kube-system", ` local `, "!reject")
	expect("status", `^healthy +2 nodes.*\n(.*\n){3}$`)
	expect("status -v", `(?m)^node2 +nftables .* ok$`)
	expect("status | cat", `^healthy +2 nodes.*\n(.*\n){3}$`)
	expect("status -v | cat", `(?m)^node2 +nftables .* ok$`)
	w.Must(t, "bash", "-c", "minato node kill node2")
	expect("status", "^unhealthy .*\nproblem +node2: killed")
}
