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
func (v *probes) chooseNodes(earlier []string) (chosen []string, err error) {
	ready := readyNodes(v.cluster.Nodes)
	switch {
	case len(ready) == 0:
		return nil, errors.New("the cluster has no Linux node that is Ready")
	case v.FirstNode != "" && !slices.Contains(ready, v.FirstNode):
		return nil, fmt.Errorf("%q is not a Linux node that is Ready; these are: %s", v.FirstNode,
			preflight.AbbreviateList(ready))
	}

	for _, name := range slices.Concat([]string{v.FirstNode}, earlier, ready) {
		if len(chosen) < 2 && slices.Contains(ready, name) && !slices.Contains(chosen, name) {
			chosen = append(chosen, name)
		}
	}
	return chosen, nil
}

// startProber returns the pods for probes on these nodes.
func (v *probes) startProber(ctx context.Context, nodes []string) (Prober, error) {
	if v.session != nil && slices.Equal(v.nodes, nodes) {
		return v.session, nil
	}
	v.close(ctx)
	v.logf("starting the probes on %s", strings.Join(nodes, " and "))
	p, err := v.StartProbes(ctx, v.helperImage(), nodes)
	if err != nil {
		return nil, fmt.Errorf("start the probes: %w", err)
	}
	v.session = p
	v.nodes = nodes
	return p, nil
}

func (v *probes) close(ctx context.Context) {
	if v.session != nil {
		if err := v.session.Close(ctx); err != nil {
			v.logf("warning: %v", err)
		}
	}
	v.session, v.nodes = nil, nil
}

// recordBaseline gives an entry its nodes and their results, unless it has them from an interrupted run.
func (v *probes) recordBaseline(ctx context.Context, e *journalEntry) error {
	nodes, err := v.chooseNodes(e.Nodes)
	if err == nil && (e.Before == nil || !slices.Equal(nodes, e.Nodes)) {
		e.Nodes = nodes
		e.Before, err = v.probeBaseline(ctx, nodes, !e.FromServed)
	}
	return err
}

// probeBaseline returns the results before a move, or nil if the move is not verified. A revert goes on without them,
// because the cluster may be too broken for the probes. So does a switch that repairs, after failed ones.
func (v *probes) probeBaseline(ctx context.Context, nodes []string, isRepair bool) (*verify.Report, error) {
	if v.StartProbes == nil {
		return nil, nil
	}

	var r verify.Report
	p, err := v.startProber(ctx, nodes)
	if err == nil {
		r, err = p.Probe(ctx)
	}
	if err == nil && !r.OK() && v.Direction == Switch { // pods that have just started may be the cause
		v.logf("%s failed before the change; probing again", plural.Count(len(r.WithVerdict(verify.Failed)), "probe"))
		r, err = p.Probe(ctx)
	}

	passed := r.WithVerdict(verify.Passed)
	failed := r.WithVerdict(verify.Failed)
	switch {
	case err != nil:
	case len(passed) == 0:
		err = errors.New("no probe passes; `minato verify` shows why")
	case len(failed) > 0 && v.Direction == Switch && !v.Force && !isRepair:
		err = fmt.Errorf("%d of %d probes fail already, so they could not show what the switch breaks; the first is %s\n"+
			"`minato verify` lists them; fix the cause, or switch with --force", len(failed), len(failed)+len(passed),
			failed[0])
	}

	switch {
	case err != nil && v.Direction == Revert && ctx.Err() == nil:
		v.logf("warning: the revert is not verified: %v", err)
		return nil, nil
	case err != nil:
		return nil, fmt.Errorf("probe the cluster before the change: %w", err)
	}

	v.logf("before the change: %s passed, %d failed", plural.Count(len(passed), "probe"), len(failed))
	return &r, nil
}

// verify runs all probes, and fails if one is worse than before the move.
func (v *probes) verify(ctx context.Context, e *journalEntry, what string) error {
	return v.compare(ctx, e, what, func(p Prober) ([]verify.Difference, error) {
		after, err := p.Probe(ctx)
		return verify.Compare(*e.Before, after), err
	})
}

// verifyDNS asks one DNS pod directly. Through the Service, the other pods would hide its failure.
func (v *probes) verifyDNS(ctx context.Context, e *journalEntry, pod *corev1.Pod) error {
	return v.compare(ctx, e, "pod "+pod.Name, func(p Prober) ([]verify.Difference, error) {
		addr, err := netip.ParseAddr(pod.Status.PodIP)
		if err != nil {
			return nil, err
		}
		after, err := p.ProbeDNS(ctx, addr)
		return slices.DeleteFunc(verify.Compare(*e.Before, after), func(d verify.Difference) bool {
			return d.After.Verdict == verify.Skipped // not a query
		}), err
	})
}

func (v *probes) compare(ctx context.Context, e *journalEntry, what string,
	run func(Prober) ([]verify.Difference, error)) error {
	if v.StartProbes == nil || e.Before == nil {
		return nil
	}

	p, err := v.startProber(ctx, e.Nodes)
	if err != nil && v.Direction == Revert && ctx.Err() == nil { // they did start before an interruption
		v.logf("warning: the revert is not verified: %v", err)
		e.Before = nil
		return nil
	}

	if err != nil {
		return err
	}

	differences, err := run(p)
	if err != nil {
		return fmt.Errorf("verify %s: %w", what, err)
	}

	var worse []string
	for _, d := range differences {
		// NetworkPolicies and access lists depend on the client's address. On the way back, kube-proxy is right.
		lostSource := v.Direction == Switch && d.Before.Source == verify.SourceClient && d.After.Source != d.Before.Source
		if d.IsRegression() || lostSource {
			worse = append(worse, "  "+d.String())
		} else {
			v.logf("differs: %s", d)
		}
	}
	return v.reportVerification(what, "probe", worse)
}

// reportVerification ends a verification. worse has a line for each probe or request that is worse than before the move.
func (v *probes) reportVerification(what, unit string, worse []string) error {
	if len(worse) > 0 {
		return fmt.Errorf("%s is worse than before in %s:\n%s", what, plural.Count(len(worse), unit),
			strings.Join(worse, "\n"))
	}
	v.logf("verified: %s", what)
	return nil
}
