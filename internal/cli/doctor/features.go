//go:build linux

package doctor

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"context"
	"errors"
	"io"
	"strings"

	"golang.org/x/sys/unix"

	"minato/internal/sys/nfnl"
)

// Feature is a kernel feature with the result of trying it.
type Feature struct {
	Name         string
	Module       string // the kernel module that has it, if any
	KernelOption string // that builds the module, without CONFIG_
	Impact       string // the consequence if it is missing; empty if no instance can run then
	Fix          string // for a feature without a module
	Err          error
}

func features(_ context.Context, s System, _ Options) (Finding, error) {
	return judge(s, s.ProbeServiceFeatures())
}
func links(_ context.Context, s System, _ Options) (Finding, error) {
	return judge(s, s.ProbeNodeFeatures())
}

// judge fails if a needed feature is missing, and warns of the other missing ones.
func judge(s System, tried []Feature) (Finding, error) {
	var works []string
	var needed, optional []Feature
	for _, f := range tried {
		switch {
		case f.Err == nil:
			works = append(works, f.Name)
		case f.Impact != "":
			optional = append(optional, f)
		case errors.Is(f.Err, unix.EPERM):
			return Finding{}, f.Err
		default:
			needed = append(needed, f)
		}
	}

	switch {
	case len(needed) > 0:
		return fail(cure(s, needed), "missing: %s", describe(needed))
	case len(optional) > 0:
		return warn(cure(s, optional), "%s; missing: %s", strings.Join(works, ", "), describe(optional))
	}
	return ok("%s", strings.Join(works, ", "))
}

func describe(missing []Feature) string {
	var names []string
	for _, f := range missing {
		if f.Impact != "" {
			f.Name += " (" + f.Impact + ")"
		}
		names = append(names, f.Name)
	}
	return strings.Join(names, ", ") + ": " + missing[0].Err.Error()
}

// cure advises modprobe only for modules that are absent, and that the kernel may have.
func cure(s System, missing []Feature) string {
	var modules, options, unbuilt, advice []string
	config := kernelConfig(s)
	for _, f := range missing {
		switch option := "CONFIG_" + f.KernelOption; {
		case f.Fix != "":
			return f.Fix
		case !nfnl.IsUnsupported(f.Err) || f.Module == "":
		case config != "" && !strings.Contains(config, "\n"+option+"="):
			unbuilt = append(unbuilt, option)
		default:
			modules, options = append(modules, "modprobe "+f.Module), append(options, option)
		}
	}

	if len(unbuilt) > 0 {
		advice = append(advice, "use another kernel: this one was built without "+strings.Join(unbuilt, ", "))
	}

	if len(modules) > 0 {
		load := strings.Join(modules, "; ") + " (as root and outside of containers; reboot first if the kernel was upgraded)"
		if config == "" {
			load += ", or use a kernel with " + strings.Join(options, ", ")
		}
		advice = append(advice, load)
	}

	return cmp.Or(strings.Join(advice, "; "),
		"no module is missing; try a newer kernel, and report this error with the output of `uname -a`")
}

// kernelConfig returns the options with which the running kernel was built; empty if the machine does not tell.
func kernelConfig(s System) string {
	packed, _ := s.ReadFile("/proc/config.gz")
	if r, err := gzip.NewReader(bytes.NewReader(packed)); err == nil {
		if text, err := io.ReadAll(r); err == nil {
			return string(text)
		}
	}
	release, _ := s.ReadFile("/proc/sys/kernel/osrelease")
	text, _ := s.ReadFile("/boot/config-" + strings.TrimSpace(string(release)))
	return string(text)
}
