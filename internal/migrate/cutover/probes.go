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

// Prober sends real traffic through the cluster. *verify.Session is one.
type Prober interface {
	Probe(context.Context) (verify.Report, error)
	// ProbeDNS sends only the queries of Probe, to one server instead of the DNS Service.
	ProbeDNS(context.Context, netip.Addr) (verify.Report, error)
	Close(context.Context) error
}

// probes verify the steps of a run. Their pods stay for all its rounds.
type probes struct {
	*env
	session Prober // nil: there are no pods
	nodes   []string
}

// readyNodes returns the names of the nodes that can be moved, workers first.
func readyNodes(nodes []corev1.Node) (names []string) {
	rank := func(n corev1.Node) int {
		if _, control := n.Labels["node-role.kubernetes.io/control-plane"]; control {
			return 1
		}
		return 0
	}

	for _, n := range slices.SortedFunc(slices.Values(nodes), func(a, b corev1.Node) int {
		return cmp.Or(rank(a)-rank(b), cmp.Compare(a.Name, b.Name))
	}) {
		if preflight.NeedsProxy(&n) && preflight.IsNodeReady(&n) {
			names = append(names, n.Name)
		}
	}
	return names
}

// chooseNodes chooses the node that moves first, and a second one for the probes. It prefers those of an earlier run.
func (p *probes) chooseNodes(previous []string) (chosen []string, err error) {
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

// startProber returns the pods for probes on these nodes.
func (p *probes) startProber(ctx context.Context, nodes []string) (Prober, error) {
	if p.session != nil && slices.Equal(p.nodes, nodes) {
		return p.session, nil
	}
	p.close(ctx)
	p.logf("starting the probes on %s", strings.Join(nodes, " and "))
	prober, err := p.StartProbes(ctx, p.helperImage(), nodes)
	if err != nil {
		return nil, fmt.Errorf("start the probes: %w", err)
	}
	p.session = prober
	p.nodes = nodes
	return prober, nil
}

func (p *probes) close(ctx context.Context) {
	if p.session != nil {
		if err := p.session.Close(ctx); err != nil {
			p.logf("warning: %v", err)
		}
	}
	p.session, p.nodes = nil, nil
}

// recordBaseline gives an entry its nodes and their results, unless it has them from an interrupted run.
func (p *probes) recordBaseline(ctx context.Context, entry *journalEntry) error {
	nodes, err := p.chooseNodes(entry.Nodes)
	if err == nil && (entry.Before == nil || !slices.Equal(nodes, entry.Nodes)) {
		entry.Nodes = nodes
		entry.Before, err = p.probeBaseline(ctx, nodes, !entry.FromServed)
	}
	return err
}

// probeBaseline returns the results before a move, or nil if the move is not verified. A revert goes on without them,
// because the cluster may be too broken for the probes. So does a switch that repairs, after failed ones.
func (p *probes) probeBaseline(ctx context.Context, nodes []string, isRepair bool) (*verify.Report, error) {
	if p.StartProbes == nil {
		return nil, nil
	}

	var result verify.Report
	prober, err := p.startProber(ctx, nodes)
	if err == nil {
		result, err = prober.Probe(ctx)
	}
	if err == nil && !result.OK() && p.Direction == Switch { // pods that have just started may be the cause
		p.logf("%s failed before the change; probing again", plural.Count(len(result.WithVerdict(verify.Failed)), "probe"))
		result, err = prober.Probe(ctx)
	}

	passed := result.WithVerdict(verify.Passed)
	failed := result.WithVerdict(verify.Failed)
	switch {
	case err != nil:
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

// verifyAll runs all probes, and fails if one is worse than before the move.
func (p *probes) verifyAll(ctx context.Context, entry *journalEntry, subject string) error {
	return p.compareWithBaseline(ctx, entry, subject, func(p Prober) ([]verify.Difference, error) {
		after, err := p.Probe(ctx)
		return verify.Compare(*entry.Before, after), err
	})
}

// verifyDNS asks one DNS pod directly. Through the Service, the other pods would hide its failure.
func (p *probes) verifyDNS(ctx context.Context, entry *journalEntry, pod *corev1.Pod) error {
	return p.compareWithBaseline(ctx, entry, "pod "+pod.Name, func(p Prober) ([]verify.Difference, error) {
		addr, err := netip.ParseAddr(pod.Status.PodIP)
		if err != nil {
			return nil, err
		}
		after, err := p.ProbeDNS(ctx, addr)
		return slices.DeleteFunc(verify.Compare(*entry.Before, after), func(d verify.Difference) bool {
			return d.After.Verdict == verify.Skipped // not a query
		}), err
	})
}

func (p *probes) compareWithBaseline(ctx context.Context, entry *journalEntry, subject string,
	run func(Prober) ([]verify.Difference, error)) error {
	if p.StartProbes == nil || entry.Before == nil {
		return nil
	}

	prober, err := p.startProber(ctx, entry.Nodes)
	if err != nil && p.Direction == Revert && ctx.Err() == nil { // they did start before an interruption
		p.logf("warning: the revert is not verified: %v", err)
		entry.Before = nil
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
		// NetworkPolicies and access lists depend on the client's address. On the way back, kube-proxy is right.
		lostSource := p.Direction == Switch && d.Before.Source == verify.SourceClient && d.After.Source != d.Before.Source
		if d.IsRegression() || lostSource {
			regressions = append(regressions, "  "+d.String())
		} else {
			p.logf("differs: %s", d)
		}
	}
	return p.reportVerification(subject, "probe", regressions)
}

// reportVerification ends a verification. worse has a line for each probe or request that is worse than before the move.
func (p *probes) reportVerification(subject, noun string, regressions []string) error {
	if len(regressions) > 0 {
		return fmt.Errorf("%s is worse than before in %s:\n%s", subject, plural.Count(len(regressions), noun),
			strings.Join(regressions, "\n"))
	}
	p.logf("verified: %s", subject)
	return nil
}
