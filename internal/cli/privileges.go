package cli

import (
	"fmt"
	"os"
	"regexp"
	"strings"

	"minato/internal/run/instance"
	"minato/internal/run/teardown"
)

// needControl refuses a command that would start, change or stop an instance without root, or with the wrong folder.
func needControl(inst instance.Instance) error {
	if err := needRoot(); err != nil {
		return err
	}
	return inst.CheckStateDir(teardown.HasRunningPods)
}

// needRoot refuses a command early, before it has changed anything.
func needRoot() error {
	if os.Geteuid() != 0 {
		return fmt.Errorf("network namespaces and containers need root; run `%s`", withSudo(os.Args[1:]))
	}
	return nil
}

var plainWord = regexp.MustCompile(`^[\w@%+=:,./-]+$`)

// withSudo returns the command line that runs minato as root with the same arguments, quoted for a shell.
func withSudo(args []string) string {
	line := "sudo minato"
	for _, arg := range args {
		if !plainWord.MatchString(arg) {
			arg = "'" + strings.ReplaceAll(arg, "'", `'\''`) + "'"
		}
		line += " " + arg
	}
	return line
}
