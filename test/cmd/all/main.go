//go:build linux

// Command all runs the suites that CI leaves out, one part at a time, and records the results in results.json and in
// docs/design/tests.md. It leaves out the parts that have passed with the present version, so a run can be resumed.
// `make test-all` starts it in the checkout's top folder.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"regexp"
	"slices"
	"strings"
	"syscall"

	buildversion "minato/internal/sys/version"
)

const (
	resultsFile = "test/cmd/all/results.json"
	pageFile    = "docs/design/tests.md"
	logFolder   = "bin/test-all"
)

func main() {
	log.SetFlags(0)
	only := flag.String("parts", "", "run only the parts whose name matches this regular expression")
	list := flag.Bool("list", false, "only print the parts that would run, and renew the page")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, *only, *list); err != nil {
		log.Fatal("test-all: ", err)
	}
}

func run(ctx context.Context, only string, list bool) error {
	pattern, err := regexp.Compile(only)
	if err != nil {
		return fmt.Errorf("read PARTS: %w", err)
	}
	all, err := suites(".")
	if err != nil {
		return err
	}
	var chosen []part
	for _, s := range all {
		chosen = append(chosen, s.parts...)
	}
	if chosen = slices.DeleteFunc(chosen, func(p part) bool { return !pattern.MatchString(p.name) }); len(chosen) == 0 {
		return fmt.Errorf("no part matches %q; LIST=1 prints them", only)
	}
	known, err := load(resultsFile)
	if err != nil {
		return err
	}
	release, _, _ := strings.Cut(buildversion.Release, "+")
	r := runner{make: "make", logs: logFolder, out: os.Stdout, version: version, release: release, known: known,
		save: func() error { return save(resultsFile, pageFile, all, known) }}
	if list {
		return errors.Join(r.list(chosen), r.save())
	}
	return r.run(ctx, chosen)
}
