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

// Feature is a kernel feature and the result of probing for it.
type Feature struct {
	Name            string
	Module          string // the kernel module that provides it, if any
	KernelOption    string // the build option for the module, without the prefix CONFIG_
	ImpactIfMissing string // the consequence if it is missing; empty if the feature is required
	Fix             string // advice for a feature that has no module
	Err             error
}

func checkServiceFeatures(_ context.Context, s System, _ Options) (Finding, error) {
	return evaluateFeatures(s, s.ProbeServiceFeatures())
}

func checkNodeFeatures(_ context.Context, s System, _ Options) (Finding, error) {
	return evaluateFeatures(s, s.ProbeNodeFeatures())
}

// evaluateFeatures fails if a required feature is missing, and warns if only optional ones are.
func evaluateFeatures(s System, probed []Feature) (Finding, error) {
	var working []string
	var missingRequired, missingOptional []Feature
	for _, f := range probed {
		switch {
		case f.Err == nil:
			working = append(working, f.Name)
		case f.ImpactIfMissing != "": // only optional features set ImpactIfMissing
			missingOptional = append(missingOptional, f)
		case errors.Is(f.Err, unix.EPERM): // without permission, the probe says nothing about the kernel
			return Finding{}, f.Err
		default:
			missingRequired = append(missingRequired, f)
		}
	}

	switch {
	case len(missingRequired) > 0:
		return failFinding(suggestFix(s, missingRequired), "missing: %s", describeMissing(missingRequired))
	case len(missingOptional) > 0:
		return warnFinding(suggestFix(s, missingOptional), "%s; missing: %s", strings.Join(working, ", "),
			describeMissing(missingOptional))
	}
	return okFinding("%s", strings.Join(working, ", "))
}

// describeMissing lists the missing features with their impact, followed by the error of the first one.
func describeMissing(missing []Feature) string {
	var names []string
	for _, f := range missing {
		if f.ImpactIfMissing != "" {
			f.Name += " (" + f.ImpactIfMissing + ")"
		}
		names = append(names, f.Name)
	}
	return strings.Join(names, ", ") + ": " + missing[0].Err.Error()
}

// suggestFix returns advice on how to get the missing features: run modprobe, or use another kernel if this one was
// built without the module.
func suggestFix(s System, missing []Feature) string {
	var modprobes, moduleOptions, unbuiltOptions, advice []string
	config := readKernelConfig(s)
	for _, f := range missing {
		option := "CONFIG_" + f.KernelOption
		switch {
		case f.Fix != "":
			return f.Fix
		case !nfnl.IsUnsupported(f.Err) || f.Module == "":
			// The failure is not caused by a missing module, so there is nothing to suggest.
		case config != "" && !strings.Contains(config, "\n"+option+"="): // the kernel was built without the module
			unbuiltOptions = append(unbuiltOptions, option)
		default: // the module may exist, but is not loaded
			modprobes = append(modprobes, "modprobe "+f.Module)
			moduleOptions = append(moduleOptions, option)
		}
	}

	if len(unbuiltOptions) > 0 {
		advice = append(advice, "use another kernel: this one was built without "+strings.Join(unbuiltOptions, ", "))
	}

	if len(modprobes) > 0 {
		load := strings.Join(modprobes, "; ") +
			" (as root and outside of containers; reboot first if the kernel was upgraded)"
		if config == "" { // without the build configuration, it is unknown whether the modules exist
			load += ", or use a kernel with " + strings.Join(moduleOptions, ", ")
		}
		advice = append(advice, load)
	}

	return cmp.Or(strings.Join(advice, "; "),
		"no module is missing; try a newer kernel, and report this error with the output of `uname -a`")
}

// readKernelConfig returns the build configuration of the running kernel, or "" if it is not available.
func readKernelConfig(s System) string {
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
