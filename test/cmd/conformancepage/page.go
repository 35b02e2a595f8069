package main

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
)

const intro = `# Conformance

Kubernetes has conformance specs, which every certified cluster passes. The table shows how many of them pass on a
cluster of ` + "`minato up`" + `. On a cluster of upstream's own programs, ` + "`minato-agent`" + ` replaces kube-proxy
and CoreDNS, so there the specs about the network count. minato is not certified, and its runs differ from a
certification:

- **The images are substitutes**, so that the specs need no registry. agnhost and the other test programs are built from
  upstream's source. busybox, nginx and the rest are made of Debian packages, under the names of upstream's images.
  [suite_images_test.go](../../test/cluster/kubeadm/suite_images_test.go) lists them.
- **The upstream cluster is one of kubeadm 1.34.3**, older than the specs, with the four workloads of the Helm chart.
- **The seed is fixed**, and with it the order of the specs. In other orders, the specs about preemption can disturb
  each other and fail.
- **` + "`minato up`" + ` runs with containerd 2.4.** One spec mounts an image as a volume, which needs containerd 2.1
  or later. It fails with version 1.6, which Debian 12 has.
- A DaemonSet of idle pods stands in for the system pods for which the specs of the scheduler wait.

` + "`make conformance`" + ` runs the specs in 40 minutes, and writes this page from one whole run for each column.
` + "`FOCUS=REGEX`" + ` runs only some specs, and never changes the table.

`

// page returns the text for people. It fails if a spec lacks a reason, or if a reason is not needed.
func page(all []result, reasons []reason) (string, error) {
	passes := map[string]bool{} // on every target that needs the spec
	for _, r := range all {
		for name, o := range r.specs {
			others, known := passes[name]
			passes[name] = o == passed && (others || !known)
		}
	}
	names := slices.Sorted(maps.Keys(passes))
	var b strings.Builder
	b.WriteString(intro)
	writeTable(&b, all, names)
	if len(reasons) > 0 {
		b.WriteString("\n## Specs that do not pass\n")
	}
	var problems []error
	for _, r := range reasons {
		fmt.Fprintf(&b, "\n%s\n\n", strings.TrimSpace(r.Reason))
		for _, part := range r.Specs {
			concerned := slices.DeleteFunc(slices.Clone(names), func(n string) bool { return !strings.Contains(n, part) })
			if len(concerned) == 0 {
				problems = append(problems, fmt.Errorf("remove a reason: no spec has the name %q", part))
			}
			for _, name := range concerned {
				if passes[name] {
					problems = append(problems, fmt.Errorf("remove a reason: this spec passes: %s", name))
				}
				fmt.Fprintf(&b, "- %s\n", name)
			}
		}
	}
	for _, r := range all {
		problems = append(problems, unexplained(r, reasons))
	}
	return b.String(), errors.Join(problems...)
}

// writeTable writes how many specs of each special interest group pass.
func writeTable(b *strings.Builder, all []result, names []string) {
	b.WriteString("| Specs about |")
	for _, t := range targets {
		fmt.Fprintf(b, " %s |", t.title)
	}
	b.WriteString("\n|---|" + strings.Repeat("---|", len(targets)) + "\n")
	row := func(title, prefix string) {
		fmt.Fprintf(b, "| %s |", title)
		for _, r := range all {
			count, good := 0, 0
			for name, o := range r.specs {
				if strings.HasPrefix(name, prefix) {
					count++
					if o == passed {
						good++
					}
				}
			}
			if count == 0 {
				b.WriteString(" |")
			} else {
				fmt.Fprintf(b, " %d of %d |", good, count)
			}
		}
		b.WriteString("\n")
	}
	last := ""
	for _, name := range names {
		if group, _, _ := strings.Cut(name, " "); group != last { // such as [sig-network]
			row(strings.Trim(strings.TrimPrefix(group, "[sig-"), "[]"), group)
			last = group
		}
	}
	row("all", "")
	b.WriteString("| Kubernetes version, seed |")
	for _, r := range all {
		fmt.Fprintf(b, " %s, seed %s |", r.version, r.seed)
	}
	b.WriteString("\n")
}
