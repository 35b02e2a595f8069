//go:build linux

package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"regexp"
	"slices"
	"strings"
)

// suite is a row of the page.
type suite struct {
	title string
	parts []part
}

// part is one call of make, which should take at most an hour on two CPUs.
type part struct {
	name    string
	args    []string
	release bool // it tests the files of `make release`
	report  bool // it writes the version of the tested release into a report
}

// suites returns the suites of a checkout. It reads the names of tests from their files, so that none is forgotten.
func suites(top string) ([]suite, error) {
	kubeadm, errKubeadm := functions(top, "Test", "test/cluster/kubeadm")
	guests, errGuests := functions(top, "Test", "test/vm/release")
	stresses, errStresses := functions(top, "Test", "test/stress/instance")
	stresses = slices.DeleteFunc(stresses, func(name string) bool { // a part of the upgrades
		return strings.HasSuffix(name, "PreviousRelease")
	})
	fuzzers, errFuzzers := functions(top, "Fuzz", ".*")
	kubeadm = slices.DeleteFunc(kubeadm, func(name string) bool { // the first two have targets of their own
		return name == "TestConformance" || name == "TestGatewayConformance" || name == "TestTable"
	})
	settings, errSettings := find(top, `^\t\{name: "([^"]+)`, `test/cluster/kubeadm/settings_test\.go`)
	for _, name := range settings { // together, they take more than an hour
		kubeadm = append(kubeadm, "TestTable/"+name)
	}

	// take removes tests from kubeadm, so that they can form a suite of their own.
	take := func(names ...string) []part {
		kubeadm = slices.DeleteFunc(kubeadm, func(name string) bool { return slices.Contains(names, name) })
		return released(tests("cluster/kubeadm", names))
	}
	operation := take("TestFiveCommands", "TestWeek")
	migrations := take("TestMetalLB", "TestCoreDNSChart", "TestTakeOver", "TestUpdate")
	profiles := take("TestTalos", "TestK3s", "TestNewK3s", "TestCilium")

	var upgrades []part
	for _, commit := range storedFormats {
		upgrades = append(upgrades,
			part{name: "e2e upgrade " + commit, args: []string{"test-e2e", "RUN=PreviousRelease", "FROM=" + commit}},
			whole("stress/instance").with("upgrade "+commit, "RUN=PreviousRelease", "FROM="+commit, "FLAGS=-cuts=6"))
	}

	walkthroughs := whole("e2e/walkthrough").with("", "SKIP=PreviousRelease")
	gateway := part{name: "conformance gateway", args: []string{"conformance", "SUITE=gateway"}}
	return []suite{
		{"all walkthroughs: with IPv4, both IP families and IPv6",
			append([]part{walkthroughs}, each(walkthroughs, "IP_FAMILY", "dual", "ipv6")...)},
		{"kube-proxy's tests, CoreDNS's answers and h2spec",
			[]part{whole("oracle/kubeproxy"), whole("oracle/coredns"), whole("oracle/h2spec")}},
		{"the chart's installation and operation on kubeadm 1.34", operation},
		{"the same on kubeadm 1.37", withNewestKubernetes(operation)},
		{"migrations on kubeadm", migrations},
		{"imitations of Talos, k3s and Cilium", profiles},
		{"other scenarios on kubeadm", released(tests("cluster/kubeadm", kubeadm))},
		{"Kubernetes' conformance specs",
			released(each(part{name: "conformance", args: []string{"conformance"}}, "TARGET", "up", "agent"))},
		{"the Gateway API's conformance suite", released(reporting(each(gateway, "TARGET", "up", "agent")))},
		{"the state of each release", released(upgrades)},
		{"the package, a clone and krew", released([]part{whole("e2e/packages")})},
		{"Debian systems, Docker and Podman in QEMU",
			released(tests("vm/release", guests, "TestHome/arm64", "TestREADME/arm64"))},
		{"real applications behind Ingresses and a Gateway", []part{whole("e2e/apps")}},
		{"the dashboard, with twelve faults in a shop", []part{whole("e2e/shop")}},
		{"node failures in a large cluster", []part{whole("stress/observers")}},
		{"other projects' charts", []part{whole("e2e/installs")}},
		{"random changes, kills and power cuts",
			append([]part{whole("stress/services"), whole("stress/connections")}, tests("stress/instance", stresses)...)},
		{"the race detector for the cluster", []part{whole("stress/race")}},
		{"fuzzing", tests("stress/fuzz", fuzzers)},
	}, errors.Join(errKubeadm, errSettings, errGuests, errStresses, errFuzzers)
}

// storedFormats are the commits of the releases, whose state must open in every later one.
var storedFormats = []string{"b443db9", "8b0c187", "367e34e2", "cd7b7bf5", "9c6bd552", "c9e19091", "90f30713"}

// whole returns the part that runs a directory below test, such as "e2e/shop".
func whole(dir string) part {
	tier, suite, _ := strings.Cut(dir, "/")
	return part{name: dir, args: []string{"test-" + tier, "SUITE=" + suite}}
}

// target returns the arguments of make that select the part's whole suite.
func (p part) target() string {
	if len(p.args) > 1 && strings.HasPrefix(p.args[1], "SUITE=") {
		return p.args[0] + " " + p.args[1]
	}
	return p.args[0]
}

// with returns a variant of a part, with more words in its name and more variables for make.
func (p part) with(words string, variables ...string) part {
	p.name = strings.TrimSpace(p.name + " " + words)
	p.args = slices.Concat(p.args, variables)
	return p
}

// each returns a part for each value of a variable.
func each(base part, variable string, values ...string) (all []part) {
	for _, v := range values {
		all = append(all, base.with(v, variable+"="+v))
	}
	return all
}

// tests returns a part for each test, and one for each long subtest, which the part of its test leaves out.
func tests(dir string, names []string, long ...string) (all []part) {
	exact := func(name string) string { return "^" + strings.ReplaceAll(name, "/", "$$/^") + "$$" } // make halves the $$
	for _, name := range slices.Concat(names, long) {
		p := whole(dir).with(name, "RUN="+exact(name))
		var apart []string
		for _, subtest := range long {
			if strings.HasPrefix(subtest, name+"/") {
				apart = append(apart, exact(subtest))
			}
		}
		if len(apart) > 0 {
			p.args = append(p.args, "SKIP="+strings.Join(apart, "|"))
		}
		all = append(all, p)
	}
	return all
}

func released(all []part) []part {
	for i := range all {
		all[i].args, all[i].release = append(all[i].args, "RELEASE=bin/release"), true
	}
	return all
}

func withNewestKubernetes(all []part) (newest []part) {
	for _, p := range all {
		newest = append(newest, p.with("newest", "KUBERNETES=newest"))
	}
	return newest
}

func reporting(all []part) []part {
	for i := range all {
		all[i].report = true
	}
	return all
}

// functions returns the names with a prefix, such as Test, of the functions in the test files of the matching folders.
func functions(top, prefix, folders string) ([]string, error) {
	return find(top, `^func (`+prefix+`\w+)\(\w+ \*testing\.[TF]\)`, folders+`/[^/]*_test\.go`)
}

// find returns the names that the group of a pattern matches in the matching files. It fails if there is none.
func find(top, pattern, files string) (names []string, _ error) {
	name, wanted, tree := regexp.MustCompile("(?m)"+pattern), regexp.MustCompile("^"+files+"$"), os.DirFS(top)
	err := fs.WalkDir(tree, ".", func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.IsDir() && (path == "bin" || path != "." && path[0] == '.') {
			return fs.SkipDir // such as .cache, with the tests of Go itself
		} else if err != nil || !wanted.MatchString(path) {
			return err
		}
		text, err := fs.ReadFile(tree, path)
		for _, match := range name.FindAllSubmatch(text, -1) {
			names = append(names, string(match[1]))
		}
		return err
	})
	if err == nil && len(names) == 0 {
		err = errors.New("there is no match")
	}
	if err != nil {
		return nil, fmt.Errorf("find %s in %s: %w", pattern, files, err)
	}
	slices.Sort(names)
	return slices.Compact(names), nil
}
