package cutover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"minato/internal/inspect/verify"
	"minato/internal/migrate/preflight"
	"minato/internal/text/plural"
)

// Prober sends real traffic through the cluster. It is implemented by *verify.Session.
type Prober interface {
	Probe(context.Context) (verify.Report, error)
	// ProbeDNS runs only the DNS probes, against one server instead of the DNS Service.
	ProbeDNS(context.Context, netip.Addr) (verify.Report, error)
	Close(context.Context) error
}

// trafficVerifier verifies the steps of a migration with real traffic. The probe pods are reused between steps.
type trafficVerifier struct {
	*env
	prober      Prober // nil while no probe pods are running
	proberNodes []string
}

// readyNodes returns the names of the Ready nodes that need a proxy, sorted by name with workers first.
func readyNodes(nodes []corev1.Node) (names []string) {
	rank := func(n corev1.Node) int {
		if _, isControlPlane := n.Labels["node-role.kubernetes.io/control-plane"]; isControlPlane {
			return 1
		}
		return 0
	}
	sorted := slices.SortedFunc(slices.Values(nodes), func(a, b corev1.Node) int {
		return cmp.Or(rank(a)-rank(b), cmp.Compare(a.Name, b.Name))
	})

	for _, node := range sorted {
		if preflight.NeedsProxy(&node) && preflight.IsNodeReady(&node) {
			names = append(names, node.Name)
		}
	}
	return names
}

// chooseNodes returns up to two nodes for the probes; the first is also migrated first. It prefers Config.FirstNode,
// then the nodes of a previous run.
func (p *trafficVerifier) chooseNodes(previous []string) (chosen []string, err error) {
	ready := readyNodes(p.cluster.Nodes)
	switch {
	case len(ready) == 0:
		return nil, errors.New("the cluster has no Linux node that is Ready")
	case p.FirstNode != "" && !slices.Contains(ready, p.FirstNode):
		return nil, fmt.Errorf("%q is not a Linux node that is Ready; these are: %s", p.FirstNode,
			preflight.AbbreviateList(ready))
	}

	for _, name := range slices.Concat([]string{p.FirstNode}, previous, ready) {
		if len(chosen) < 2 && slices.Contains(ready, name) && !slices.Contains(chosen, name) {
			chosen = append(chosen, name)
		}
	}
	return chosen, nil
}

// startProber returns a Prober whose pods run on the given nodes. It reuses the running one if the nodes are the same.
func (p *trafficVerifier) startProber(ctx context.Context, nodes []string) (Prober, error) {
	if p.prober != nil && slices.Equal(p.proberNodes, nodes) {
		return p.prober, nil
	}

	p.close(ctx)
	p.logf("starting the probes on %s", strings.Join(nodes, " and "))
	prober, err := p.StartProbes(ctx, p.helperImage(), nodes)
	if err != nil {
		return nil, fmt.Errorf("start the probes: %w", err)
	}

	p.prober = prober
	p.proberNodes = nodes
	return prober, nil
}

func (p *trafficVerifier) close(ctx context.Context) {
	if p.prober != nil {
		if err := p.prober.Close(ctx); err != nil {
			p.logf("warning: %v", err)
		}
	}
	p.prober, p.proberNodes = nil, nil
}

// recordBaseline chooses the probe nodes, and stores them in entry together with their probe results. It keeps the
// results of an interrupted run if the nodes are unchanged.
func (p *trafficVerifier) recordBaseline(ctx context.Context, entry *journalEntry) error {
	nodes, err := p.chooseNodes(entry.ProbeNodes)
	if err != nil {
		return err
	}
	if entry.ProbesBefore != nil && slices.Equal(nodes, entry.ProbeNodes) {
		return nil
	}

	entry.ProbeNodes = nodes
	isRepair := !entry.SourceWasServing
	entry.ProbesBefore, err = p.probeBaseline(ctx, nodes, isRepair)
	return err
}

// probeBaseline runs the probes before a migration. It returns nil if the migration will not be verified. That includes
// a revert whose probes cannot run, because the cluster may be broken.
//
// A switch needs all probes to pass, unless it is forced or isRepair says that the old provider is already down.
func (p *trafficVerifier) probeBaseline(ctx context.Context, nodes []string, isRepair bool) (*verify.Report, error) {
	if p.StartProbes == nil {
		return nil, nil
	}

	var result verify.Report
	prober, err := p.startProber(ctx, nodes)
	if err == nil {
		result, err = prober.Probe(ctx)
	}

	// Probe pods that have only just started can cause failures, so try once more.
	if err == nil && !result.OK() && p.Direction == Switch {
		p.logf("%s failed before the change; probing again", plural.Count(len(result.WithVerdict(verify.Failed)), "probe"))
		result, err = prober.Probe(ctx)
	}

	// A probe that fails already cannot show what the migration breaks.
	passed := result.WithVerdict(verify.Passed)
	failed := result.WithVerdict(verify.Failed)
	switch {
	case err != nil: // handled below
	case len(passed) == 0:
		err = errors.New("no probe passes; `minato verify` shows why")
	case len(failed) > 0 && p.Direction == Switch && !p.Force && !isRepair:
		err = fmt.Errorf("%d of %d probes fail already, so they could not show what the switch breaks; the first is %s\n"+
			"`minato verify` lists them; fix the cause, or switch with --force", len(failed), len(failed)+len(passed),
			failed[0])
	}

	switch {
	case err != nil && p.Direction == Revert && ctx.Err() == nil:
		p.logf("warning: the revert is not verified: %v", err)
		return nil, nil
	case err != nil:
		return nil, fmt.Errorf("probe the cluster before the change: %w", err)
	}

	p.logf("before the change: %s passed, %d failed", plural.Count(len(passed), "probe"), len(failed))
	return &result, nil
}

// verifyAll runs all probes, and fails if any result is worse than before the migration.
func (p *trafficVerifier) verifyAll(ctx context.Context, entry *journalEntry, subject string) error {
	return p.compareWithBaseline(ctx, entry, subject, func(prober Prober) ([]verify.Difference, error) {
		after, err := prober.Probe(ctx)
		return verify.Compare(*entry.ProbesBefore, after), err
	})
}

// verifyDNS fails if one DNS pod answers worse than DNS did before the migration. It queries the pod's IP, because
// behind the Service, healthy pods would hide this pod's failures.
func (p *trafficVerifier) verifyDNS(ctx context.Context, entry *journalEntry, pod *corev1.Pod) error {
	return p.compareWithBaseline(ctx, entry, "pod "+pod.Name, func(prober Prober) ([]verify.Difference, error) {
		addr, err := netip.ParseAddr(pod.Status.PodIP)
		if err != nil {
			return nil, err
		}

		after, err := prober.ProbeDNS(ctx, addr)
		differences := slices.DeleteFunc(verify.Compare(*entry.ProbesBefore, after), func(d verify.Difference) bool {
			return d.After.Verdict == verify.Skipped // not a DNS probe
		})
		return differences, err
	})
}

// compareWithBaseline calls run to get the differences from the baseline. It returns the regressions as an error, and
// logs the other differences. It does nothing if the migration is not verified.
func (p *trafficVerifier) compareWithBaseline(ctx context.Context, entry *journalEntry, subject string,
	run func(Prober) ([]verify.Difference, error)) error {
	if p.StartProbes == nil || entry.ProbesBefore == nil {
		return nil
	}

	prober, err := p.startProber(ctx, entry.ProbeNodes)
	if err != nil && p.Direction == Revert && ctx.Err() == nil {
		// An interrupted run recorded the baseline, but now the probe pods do not start. A revert must go on anyway.
		p.logf("warning: the revert is not verified: %v", err)
		entry.ProbesBefore = nil
		return nil
	}
	if err != nil {
		return err
	}

	differences, err := run(prober)
	if err != nil {
		return fmt.Errorf("verify %s: %w", subject, err)
	}

	var regressions []string
	for _, d := range differences {
		// In a switch, losing the client's source IP is a regression, because NetworkPolicies and allowlists depend on that
		// IP. A revert accepts whatever kube-proxy does.
		lostSource := p.Direction == Switch && d.Before.Source == verify.SourceClient && d.After.Source != d.Before.Source
		if d.IsRegression() || lostSource {
			regressions = append(regressions, "  "+d.String())
		} else {
			p.logf("differs: %s", d)
		}
	}
	return p.reportVerification(subject, "probe", regressions)
}

// reportVerification returns an error that lists the regressions, or logs success if there are none. The error counts
// them with noun, as in "2 probes" or "1 request".
func (p *trafficVerifier) reportVerification(subject, noun string, regressions []string) error {
	if len(regressions) > 0 {
		return fmt.Errorf("%s is worse than before in %s:\n%s", subject, plural.Count(len(regressions), noun),
			strings.Join(regressions, "\n"))
	}
	p.logf("verified: %s", subject)
	return nil
}
