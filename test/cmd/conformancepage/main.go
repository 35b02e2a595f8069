// Command conformance writes docs/reference/conformance.md from the reports of upstream's conformance specs. See `make
// conformance`.
//
// Each target has one report, that of its last whole run, named TARGET-VERSION.xml after the version of Kubernetes.
// Each spec that does not pass needs a reason in reasons.yaml. The command fails if one is missing, and if a reason is
// no longer needed. With a target, it fails only for its own specs, since the other one may not have run yet.
package main

import (
	"cmp"
	_ "embed"
	"encoding/xml"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"sigs.k8s.io/yaml"
)

//go:embed reasons.yaml
var reasonsFile []byte

// reason says why some specs do not pass.
type reason struct {
	Reason string
	Specs  []string // a part of the name of each spec
}

// outcome is how a spec ended.
type outcome string

const (
	passed  outcome = "passed"
	failed  outcome = "failed"
	skipped outcome = "skipped"
)

// outcomes are those of a target, by the names of the specs.
type outcomes map[string]outcome

// result is what one whole run on a target has shown.
type result struct {
	version string // of Kubernetes
	seed    string // decides the order of the specs
	specs   outcomes
}

// target is a kind of cluster, with the specs that it has to pass.
type target struct {
	name   string // begins the name of its report
	title  string
	prefix string // of the names of the specs
}

var targets = []target{
	{"up", "`minato up`", ""},
	{"agent", "`minato-agent` on an upstream cluster", "[sig-network] "},
}

func main() {
	if len(os.Args) != 3 && len(os.Args) != 4 {
		fmt.Fprintln(os.Stderr, "usage: conformance FOLDER FILE.md [TARGET]")
		os.Exit(2)
	}
	if err := run(os.Args[1], os.Args[2], strings.Join(os.Args[3:], "")); err != nil {
		fmt.Fprintln(os.Stderr, "conformance:", err)
		os.Exit(1)
	}
}

func run(folder, file, only string) error {
	var reasons []reason
	if err := yaml.UnmarshalStrict(reasonsFile, &reasons); err != nil {
		return fmt.Errorf("read reasons.yaml: %w", err)
	}
	err := writePage(folder, file, reasons)
	i := slices.IndexFunc(targets, func(t target) bool { return t.name == only })
	if err == nil || i < 0 {
		return err
	}
	own, errOwn := targets[i].lastRun(folder)
	if errOwn = cmp.Or(errOwn, unexplained(own, reasons)); errOwn == nil {
		fmt.Printf("the specs of %s pass, but %s is not written: %v\n", only, file, err)
	}
	return errOwn
}

func writePage(folder, file string, reasons []reason) error {
	var all []result
	for _, t := range targets {
		r, err := t.lastRun(folder)
		if err != nil {
			return err
		}
		all = append(all, r)
	}
	text, err := page(all, reasons)
	if err != nil {
		return err
	}
	return os.WriteFile(file, []byte(text), 0o644)
}

// unexplained names the specs that neither pass nor have a reason.
func unexplained(r result, reasons []reason) (problems error) {
	for _, name := range slices.Sorted(maps.Keys(r.specs)) {
		if r.specs[name] != passed && !slices.ContainsFunc(reasons, func(r reason) bool {
			return slices.ContainsFunc(r.Specs, func(part string) bool { return strings.Contains(name, part) })
		}) {
			problems = errors.Join(problems, fmt.Errorf("add a reason: this spec does not pass: %s", name))
		}
	}
	return problems
}

// lastRun reads the report of the target. It never joins several, because a spec that passes at a second try has still
// failed.
func (t target) lastRun(folder string) (result, error) {
	reports, err := filepath.Glob(filepath.Join(folder, t.name+"-v*.xml"))
	if err != nil {
		return result{}, fmt.Errorf("look for reports: %w", err)
	}
	if len(reports) != 1 {
		return result{}, fmt.Errorf("found %d reports of whole runs on %s, want one; "+
			"run `make conformance TARGET=%s` without FOCUS", len(reports), t.title, t.name)
	}
	content, err := os.ReadFile(reports[0])
	if err != nil {
		return result{}, fmt.Errorf("read report: %w", err)
	}
	r, err := parseReport(content, t.prefix)
	if err != nil {
		return result{}, fmt.Errorf("read report %s: %w", reports[0], err)
	}
	r.version = strings.TrimSuffix(strings.TrimPrefix(filepath.Base(reports[0]), t.name+"-"), ".xml")
	return r, nil
}

// parseReport returns the seed of a JUnit report, and its conformance specs whose names have the prefix.
func parseReport(report []byte, prefix string) (result, error) {
	var suites struct {
		Properties []struct {
			Name  string `xml:"name,attr"`
			Value string `xml:"value,attr"`
		} `xml:"testsuite>properties>property"`
		Cases []struct {
			Name   string `xml:"name,attr"`
			Status string `xml:"status,attr"`
		} `xml:"testsuite>testcase"`
	}
	if err := xml.Unmarshal(report, &suites); err != nil {
		return result{}, err
	}
	r := result{specs: outcomes{}}
	for _, p := range suites.Properties {
		if p.Name == "RandomSeed" {
			r.seed = p.Value
		}
	}
	for _, c := range suites.Cases {
		name, _, conformance := strings.Cut(strings.TrimPrefix(c.Name, "[It] "), " [Conformance]") // labels follow
		if !conformance || !strings.HasPrefix(name, prefix) {
			continue
		}
		if earlier, known := r.specs[name]; known && earlier != passed {
			continue // another spec of this name has not passed
		}
		switch c.Status {
		case "passed":
			r.specs[name] = passed
		case "skipped":
			r.specs[name] = skipped
		default:
			r.specs[name] = failed
		}
	}
	switch {
	case len(r.specs) == 0:
		return result{}, errors.New("it has no conformance specs")
	case r.seed == "":
		return result{}, errors.New("it has no RandomSeed")
	}
	return r, nil
}
