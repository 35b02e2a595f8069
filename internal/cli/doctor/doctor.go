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
	StateDir        string // need not exist yet
	RootCommand     string // optional: the command that repeats the checks as root
	APIPort         uint16
	InstanceRunning bool // the instance is running, so its own ports and files are not conflicts

	HostIsNode bool // this machine itself is the node
}

func (o Options) runAsRootFix() string {
	return "run it as root: " + cmp.Or(o.RootCommand, "sudo minato doctor")
}

// check examines one property of the machine. If run returns an error, the result is a warning that the check could not
// be performed.
type check struct {
	name    string
	isQuick bool // cheap enough for every start
	run     func(context.Context, System, Options) (Finding, error)
}

var checks = []check{
	{name: "kernel", isQuick: true, run: checkKernelVersion},
	{name: "privileges", isQuick: true, run: checkPrivileges},
	{name: "nf_tables", isQuick: true, run: checkServiceFeatures}, // quick, because a kernel upgrade can remove modules
	{name: "links", isQuick: true, run: checkNodeFeatures},
	{name: "containerd", isQuick: true, run: checkContainerd},
	{name: "cgroups", isQuick: true, run: checkCgroups},
	{name: "memory", isQuick: true, run: checkMemory},
	{name: "disk", isQuick: true, run: checkDisk},
	{name: "limits", isQuick: true, run: checkFileLimits},
	{name: "clock", isQuick: true, run: checkClock},
	{name: "forwarding", isQuick: true, run: checkIPForwarding},
	{name: "ranges", run: checkAddressRanges},
	{name: "firewall", run: checkFirewalls},
	{name: "saved rules", run: CheckSavedNFTables},
	{name: "port 10250", isQuick: true, run: checkKubeletPort},
	{name: "port 80", run: checkHTTPPorts},
	{name: "API port", run: checkAPIPort},
}

// Run performs all checks, starting with the most basic ones.
func Run(ctx context.Context, sys System, opts Options) []Finding {
	return runChecks(ctx, sys, opts, func(check) bool { return true })
}

// RunQuick performs the checks that are cheap enough for every start. At startup, only findings with level Fail matter.
func RunQuick(ctx context.Context, sys System, opts Options) []Finding {
	return runChecks(ctx, sys, opts, func(c check) bool { return c.isQuick })
}

// CheckKernel returns an error if the kernel is too old or denies the privileges that minato needs. Without this check,
// later steps would fail with errors that hide the cause.
func CheckKernel(ctx context.Context) error {
	isKernelCheck := func(c check) bool { return c.name == "kernel" || c.name == "privileges" }
	findings := runChecks(ctx, Host{}, Options{}, isKernelCheck)
	return FatalError(findings)
}

// runChecks runs each check for which include returns true, and returns one finding per check.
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
				Fix:     opts.runAsRootFix(),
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
