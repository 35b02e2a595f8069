//go:build linux

// Package doctor checks whether this machine can run an instance, so that problems show up before the first start.
//
// Each check examines one thing, reports the result, and suggests a fix in one line. Kernel features are tried in a
// temporary network namespace; nothing on the host is changed.
//
// The package repairs nothing, and does not examine a running instance: `minato status` does.
package doctor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"minato/internal/text/checklist"
)

// Finding is the result of one check.
type Finding = checklist.Result

// The levels of a Finding. Fail means that no instance can run.
const (
	OK   = checklist.OK
	Warn = checklist.Warn
	Fail = checklist.Fail
)

// Options describes the instance that is to run.
type Options struct {
	StateDir    string // need not exist yet
	RootCommand string // optional: the command that repeats the checks as root
	APIPort     uint16
	Running     bool // the instance is already running, so its own ports and files are no problem

	HostIsNode bool // this machine itself is the node
}

// check examines one thing. An error becomes a warning that the check was not possible.
type check struct {
	name  string
	quick bool // cheap enough for every start
	run   func(context.Context, System, Options) (Finding, error)
}

var checks = []check{
	{"kernel", true, checkKernelVersion},
	{"privileges", true, checkPrivileges},
	{"nf_tables", true, checkServiceFeatures}, // an upgrade of the kernel can take modules away
	{"links", true, checkNodeFeatures},
	{"containerd", true, checkContainerd},
	{"cgroups", true, checkCgroups},
	{"memory", true, checkMemory},
	{"disk", true, checkDisk},
	{"limits", true, checkLimits},
	{"clock", true, checkClock},
	{"forwarding", true, checkIPForwarding},
	{"ranges", false, checkAddressRanges},
	{"firewall", false, checkFirewalls},
	{"saved rules", false, CheckSavedTables},
	{"port 10250", true, checkKubeletPort},
	{"port 80", false, checkHTTPPorts},
	{"API port", false, checkAPIPort},
}

// Run makes all checks. The basic ones come first.
func Run(ctx context.Context, sys System, opts Options) []Finding {
	return runChecks(ctx, sys, opts, func(check) bool { return true })
}

// RunQuick makes the cheap checks, for every start. There, only findings with level Fail matter.
func RunQuick(ctx context.Context, sys System, opts Options) []Finding {
	return runChecks(ctx, sys, opts, func(c check) bool { return c.quick })
}

// CheckKernel fails if the kernel is too old, or denies what minato needs. Anything else would then fail with errors
// that do not name this cause.
func CheckKernel(ctx context.Context) error {
	return FatalError(runChecks(ctx, Host{}, Options{}, func(c check) bool {
		return c.name == "kernel" || c.name == "privileges"
	}))
}

func runChecks(ctx context.Context, sys System, opts Options, include func(check) bool) []Finding {
	var findings []Finding
	for _, c := range checks {
		if !include(c) {
			continue
		}
		f, err := c.run(ctx, sys, opts)
		if err != nil {
			f = Finding{
				Level:   Warn,
				Message: "cannot be checked: " + err.Error(),
				Fix:     "run it as root: " + cmp.Or(opts.RootCommand, "sudo minato doctor"),
			}
		}
		f.Check = c.name
		findings = append(findings, f)
	}
	return findings
}

// FatalError describes the problems that prevent a start, one per line, each with the suggested fix. It returns nil if
// there are none.
func FatalError(findings []Finding) error {
	var lines []string
	for _, f := range findings {
		if f.Level == Fail {
			lines = append(lines, f.Check+": "+f.Message+"; "+f.Fix)
		}
	}
	if len(lines) == 0 {
		return nil
	}
	return errors.New(strings.Join(lines, "\n"))
}

func okFinding(format string, a ...any) (Finding, error) {
	return Finding{Level: OK, Message: fmt.Sprintf(format, a...)}, nil
}

func warnFinding(fix, format string, a ...any) (Finding, error) {
	return Finding{Level: Warn, Message: fmt.Sprintf(format, a...), Fix: fix}, nil
}

func failFinding(fix, format string, a ...any) (Finding, error) {
	return Finding{Level: Fail, Message: fmt.Sprintf(format, a...), Fix: fix}, nil
}
