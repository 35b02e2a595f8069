//go:build linux

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"
)

// runner runs parts, and saves the result of each one before the next begins.
type runner struct {
	make    string // the program
	logs    string // the folder with the output of each part
	out     io.Writer
	version func() (string, error)
	release string // the version that `make release` gives
	known   results
	save    func() error
}

// open returns the parts that have not passed with the present version.
func (r runner) open(all []part) (version string, _ []part, err error) {
	version, err = r.version()
	return version, slices.DeleteFunc(slices.Clone(all), func(p part) bool {
		return r.known[p.name].Passed && r.known[p.name].Version == version
	}), err
}

func (r runner) list(all []part) error {
	_, open, err := r.open(all)
	for _, p := range open {
		fmt.Fprintf(r.out, "%-70s %s\n", p.name, r.known[p.name])
	}
	return err
}

// run goes on after a part has failed. A part that is interrupted keeps its last result.
func (r runner) run(ctx context.Context, all []part) error {
	version, open, err := r.open(all)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(r.logs, 0o755); err != nil {
		return err
	}
	var failed []string
	released := false
	for i, p := range open {
		fmt.Fprintf(r.out, "== %s (%d of %d; the output is in %s)\n", p.name, i+1, len(open), r.log(p))
		if p.report {
			p.args = append(slices.Clone(p.args), "VERSION="+r.release)
		}
		calls := [][]string{p.args}
		if p.release && !released { // bin/release may be of another version
			calls = [][]string{{"release"}, p.args}
		}
		result, done, err := r.call(ctx, p, calls)
		if now, changed := r.version(); err == nil && now != version {
			err = cmp.Or(changed, errors.New("the checkout has changed during the run"))
		}
		if err != nil {
			return err
		}
		released = released || p.release && done > 0
		result.Version, result.Release = version, r.release
		r.known[p.name] = result
		if fmt.Fprintln(r.out, result); !result.Passed {
			failed = append(failed, p.name)
		}
		if err := r.save(); err != nil {
			return err
		}
	}
	if len(failed) > 0 {
		return fmt.Errorf("these parts have failed: %s", strings.Join(failed, ", "))
	}
	fmt.Fprintf(r.out, "all %d parts have passed with version %s\n", len(all), version)
	return nil
}

func (r runner) log(p part) string {
	return filepath.Join(r.logs, strings.NewReplacer(" ", "-", "/", "-").Replace(p.name)+".log")
}

// call runs make until a call fails, and returns how many have succeeded.
func (r runner) call(ctx context.Context, p part, calls [][]string) (_ result, done int, _ error) {
	log, err := os.Create(r.log(p))
	if err != nil {
		return result{}, 0, err
	}
	defer log.Close()
	began := time.Now()
	for ; done < len(calls); done++ {
		cmd := exec.CommandContext(ctx, r.make, append([]string{"--no-print-directory"}, calls[done]...)...)
		cmd.Stdout, cmd.Stderr, cmd.SysProcAttr = log, log, &syscall.SysProcAttr{Setpgid: true}
		// make also exports the variables of its command line, and these would narrow the part.
		cmd.Env = append(os.Environ(), "MAKEFLAGS=", "SUITE=", "RUN=", "SKIP=", "FOCUS=", "FLAGS=")
		cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGINT) }
		if err := cmd.Run(); ctx.Err() != nil || err != nil && cmd.ProcessState == nil {
			return result{}, done, fmt.Errorf("run %s: %w", p.name, cmp.Or(context.Cause(ctx), err))
		} else if err != nil {
			break
		}
	}
	output, err := os.ReadFile(log.Name())
	found := judge(string(output), done == len(calls))
	found.Minutes = int(time.Since(began).Round(time.Minute).Minutes())
	return found, done, err
}

var (
	failure = regexp.MustCompile(`(?m)^--- FAIL: (\S+)`)
	skip    = regexp.MustCompile(`(?m)^ *--- SKIP: `)
)

// judge reads the output of a part.
func judge(output string, succeeded bool) result {
	r := result{Passed: succeeded, Skipped: len(skip.FindAllString(output, -1))}
	for _, m := range failure.FindAllStringSubmatch(output, -1) {
		r.Failed = append(r.Failed, m[1])
	}
	return r
}
