//go:build linux

package doctor

import (
	"context"
	"errors"
	"strings"

	"golang.org/x/sys/unix"

	"minato/internal/sys/nfnl"
)

// Feature is a kernel feature with the result of trying it.
type Feature struct {
	Name    string
	Module  string // the kernel module that has it, if any
	Option  string // that builds the module, without CONFIG_
	Without string // the consequence if it is missing; empty if no instance can run then
	Cure    string // for a feature without a module
	Err     error
}

func features(_ context.Context, s System, _ Want) (Finding, error) { return judge(s.Features()) }
func links(_ context.Context, s System, _ Want) (Finding, error)    { return judge(s.Links()) }

// judge fails if a needed feature is missing, and warns of the other missing ones.
func judge(tried []Feature) (Finding, error) {
	var works []string
	var needed, optional []Feature
	for _, f := range tried {
		switch {
		case f.Err == nil:
			works = append(works, f.Name)
		case f.Without != "":
			optional = append(optional, f)
		case errors.Is(f.Err, unix.EPERM):
			return Finding{}, f.Err
		default:
			needed = append(needed, f)
		}
	}
	switch {
	case len(needed) > 0:
		return fail(cure(needed), "missing: %s", describe(needed))
	case len(optional) > 0:
		return warn(cure(optional), "%s; missing: %s", strings.Join(works, ", "), describe(optional))
	}
	return ok("%s", strings.Join(works, ", "))
}

func describe(missing []Feature) string {
	var names []string
	for _, f := range missing {
		if f.Without != "" {
			f.Name += " (" + f.Without + ")"
		}
		names = append(names, f.Name)
	}
	return strings.Join(names, ", ") + ": " + missing[0].Err.Error()
}

// cure advises modprobe only for modules that are absent.
func cure(missing []Feature) string {
	var modules, options []string
	for _, f := range missing {
		switch {
		case f.Cure != "":
			return f.Cure
		case nfnl.Absent(f.Err) && f.Module != "":
			modules, options = append(modules, "modprobe "+f.Module), append(options, "CONFIG_"+f.Option)
		}
	}
	if len(modules) > 0 {
		return strings.Join(modules, "; ") + " (reboot first if the kernel was upgraded), or use a kernel with " +
			strings.Join(options, ", ")
	}
	return "no module is missing; try a newer kernel, and report this error with the output of `uname -a`"
}
