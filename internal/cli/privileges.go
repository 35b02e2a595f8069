package cli

import (
	"fmt"
	"os"
	"regexp"
	"strings"

	"minato/internal/run/instance"
	"minato/internal/run/teardown"
)

// checkCanManage returns an error if the instance cannot be started, changed or stopped, because the user is not root
// or has given the wrong state directory.
func checkCanManage(inst instance.Instance) error {
	if err := requireRoot(); err != nil {
		return err
	}
	return inst.CheckStateDir(teardown.HasRunningPods)
}

// requireRoot returns an error unless the process runs as root. Commands call it before they change anything.
func requireRoot() error {
	if os.Geteuid() != 0 {
		return fmt.Errorf("network namespaces and containers need root; run `%s`", sudoCommandLine(os.Args[1:]))
	}
	return nil
}

// shellSafeWord matches arguments that need no quoting in a shell.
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
