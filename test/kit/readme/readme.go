//go:build linux

// Package readme follows the commands of the README, for tests in the folders directly below test.
package readme

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"minato/test/kit/poll"
	"minato/test/kit/world"
)

// kFunction is the README's, as a function, because a script has no aliases.
const kFunction = `k() { bin/minato kubectl "$@"; }; `

var (
	codeBlock   = regexp.MustCompile("(?s)```(\\w*)\n(.*?)```")
	lineComment = regexp.MustCompile(`(?m) +# .*$`)
	changes     = regexp.MustCompile(`\bk (create|expose|delete|scale) `)
	// addresses, counters, generated names, and what kubectl prints only on a slow machine
	varies  = regexp.MustCompile(`\bnginx-[a-z0-9-]+|[0-9.]*[0-9] *`) // getent pads an address
	waiting = regexp.MustCompile(`(?m)^Waiting for .*\n`)
)

// seeIt has a pattern for the output of each command under "See it".
var seeIt = map[string]string{
	"bin/minato tutorial":                            `(?s)kinds.*names`,
	"bin/minato status":                              `(?m)^healthy +3 nodes`,
	"k expose deployment nginx --name=web --port=80": `service/web exposed`,
	"k exec deploy/debugger -- curl -sI --retry 5 --retry-all-errors web": `200 OK`,
	"bin/minato flows svc/web": `(?m)^default/debugger +default/web:80 +ok `,
	"k create ingress web --class=minato --rule='web.example.com/*=web:80'": `/web created`,
	"k exec deploy/debugger -- curl -fsI --retry 5 --retry-all-errors -H 'Host: web.example.com' " +
		"minato-ingress.kube-system": `200 OK`,
	"bin/minato explain ingress/web --from lan":           `(?m)^verdict +delivered: .*Ingress default/web`,
	"bin/minato backup bin/cluster.backup":                `saved \d+ objects`,
	"bin/minato node kill node2":                          `node2`,
	"bin/minato node start node2":                         `node2`,
	`SUDO=$([ "$(id -u)" = 0 ] || echo sudo)`:             `^$`,
	"$SUDO bin/minato doctor":                             `ok +kernel`,
	"$SUDO bin/minato down":                               `(?s)network removed.*start it again`,
	"$SUDO bin/minato restore --force bin/cluster.backup": `restored from a backup`,
	"$SUDO bin/minato up --detach":                        `(?s)ready in.*current context.*next, try`,
	"$SUDO bin/minato delete":                             `deleted`,
	"$SUDO bin/minato up --detach --ip-family dual":       `ready in`,
}

// Code returns the code blocks of a page without their comments, joined by the blocks' language.
func Code(t *testing.T, file string) map[string]string {
	t.Helper()
	return codeOf(read(t, file))
}

func read(t *testing.T, file string) string {
	t.Helper()
	text, err := os.ReadFile("../../../" + file)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func codeOf(text string) map[string]string {
	code := map[string]string{}
	for _, block := range codeBlock.FindAllStringSubmatch(text, -1) {
		code[block[1]] += lineComment.ReplaceAllString(block[2], "")
	}
	return code
}

// tenCommands returns the commands of that section, each with its output. The example above the section needs no
// cluster, and has a test of its own.
func tenCommands(t *testing.T) []string {
	t.Helper()
	_, section, _ := strings.Cut(read(t, "README.md"), "\n## Ten commands\n")
	commands := strings.Split("\n"+codeOf(section)["console"], "\n$ ")[1:]
	if len(commands) != 10 {
		t.Fatalf("%d commands, want 10: %q", len(commands), commands)
	}
	return commands
}

// Lead returns the command of the README's first example, and the beginning of its output.
func Lead(t *testing.T) (command, shown string) {
	t.Helper()
	line, shown, _ := strings.Cut(codeBlock.FindStringSubmatch(read(t, "README.md"))[2], "\n")
	return strings.TrimPrefix(line, "$ "), shown
}

// DashboardInContainer returns the README's command for the dashboard, without its `docker exec`.
func DashboardInContainer(t *testing.T) string {
	t.Helper()
	match := regexp.MustCompile("`docker exec -it minato (minato dashboard .*?)`").FindStringSubmatch(read(t, "README.md"))
	if match == nil {
		t.Fatal("the README has no command for the dashboard in a container")
	}
	return match[1]
}

// Follow runs the commands of the README as printed, in the printed order. run runs a line of shell in a folder that
// has bin/minato, with SUDO set. The cluster is up, and has the images.
func Follow(t *testing.T, patience time.Duration, run func(line string) world.Result) {
	t.Helper()
	follow(t, patience, run, true)
}

// FollowInContainer is Follow without the commands that stop and start the cluster, which are the engine's there.
func FollowInContainer(t *testing.T, patience time.Duration, run func(line string) world.Result) {
	t.Helper()
	follow(t, patience, run, false)
}

func follow(t *testing.T, patience time.Duration, run func(line string) world.Result, asRoot bool) {
	t.Helper()
	for _, c := range tenCommands(t) {
		line, want, _ := strings.Cut(c, "\n")
		if strings.HasPrefix(line, "bin/minato explain ") {
			line = onTerminal(line)
		}
		poll.OKWithin(t, patience, func() error { // a change takes a moment to reach the nodes
			err := sameSession(want, run(kFunction+line).Output())
			if changes.MatchString(line) && err != nil {
				t.Fatalf("%s: %v", line, err) // a second try would fail for another reason
			}
			return err
		})
	}
	script := strings.ReplaceAll(Code(t, "README.md")["sh"], "\\\n  ", "") // joins continued lines
	commands := strings.Split(strings.TrimSpace(script), "\n")
	if len(commands) != len(seeIt) {
		t.Errorf(`"See it" has %d commands, want %d`, len(commands), len(seeIt))
	}
	for _, line := range commands {
		want, known := seeIt[line]
		if !known {
			t.Fatalf("seeIt does not say what %q prints", line)
		}
		if strings.Contains(line, "SUDO") && !asRoot {
			return
		}
		if r := run(kFunction + line); r.Err != nil || !regexp.MustCompile(want).MatchString(r.Output()) {
			t.Fatalf("%s: %v, want success and %q in:\n%s", line, r.Err, want, r.Output())
		}
	}
}

// onTerminal returns a line of shell that prints what a command shows on a terminal with 80 columns.
func onTerminal(command string) string {
	return fmt.Sprintf(`NO_COLOR=1 script -qc 'stty cols 80; %s' /dev/null </dev/null | tr -d '\r'`, command)
}

func sameSession(want, got string) error {
	mask := func(s string) string {
		return strings.TrimSpace(varies.ReplaceAllString(waiting.ReplaceAllString(s, ""), "#"))
	}
	if mask(got) != mask(want) {
		return fmt.Errorf("printed\n%s\nbut the README shows\n%s", got, want)
	}
	return nil
}
