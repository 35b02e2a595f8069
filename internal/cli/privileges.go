package cli

import (
	"fmt"
	"os"
	"regexp"
	"strings"

	"minato/internal/run/instance"
	"minato/internal/run/teardown"
)

// checkCanManage refuses a command that would start, change or stop an instance without root, or with the wrong folder.
func checkCanManage(inst instance.Instance) error {
	if err := requireRoot(); err != nil {
		return err
	}
	return inst.CheckStateDir(teardown.HasRunningPods)
}

// requireRoot refuses a command early, before it has changed anything.
func requireRoot() error {
	if os.Geteuid() != 0 {
		return fmt.Errorf("network namespaces and containers need root; run `%s`", sudoCommandLine(os.Args[1:]))
	}
	return nil
}

var shellSafeWord = regexp.MustCompile(`^[\w@%+=:,./-]+$`)

// sudoCommandLine returns the command line that runs minato as root with the same arguments, quoted for a shell.
func sudoCommandLine(args []string) string {
	line := "sudo minato"
	for _, arg := range args {
		if !shellSafeWord.MatchString(arg) {
			arg = "'" + strings.ReplaceAll(arg, "'", `'\''`) + "'"
		}
		line += " " + arg
	}
	return line
}
