package installed

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"minato/internal/inspect/report"
	"minato/internal/sys/controlsocket"
)

// componentForView returns the component that a pod must run to serve a view of `show`, or "" if any pod can serve it.
func componentForView(view string) string {
	return map[string]string{
		"frontends":     report.ComponentProxy,
		"nftables":      report.ComponentProxy,
		"connections":   report.ComponentProxy,
		"addresses":     report.ComponentLoadBalancer,
		"announcements": report.ComponentLoadBalancer,
		"routes":        report.ComponentIngress,
		"dns":           report.ComponentDNS,
	}[view]
}

// Show prints a view of one pod's state, and returns that pod. q.Node and pod, if set, restrict which pod is chosen.
func (c *Cluster) Show(ctx context.Context, view, pod string, q controlsocket.Query, w io.Writer) (Pod, error) {
	pods, _, err := c.findPods(ctx, q.Node)
	if err != nil {
		return Pod{}, err
	}

	pods = filter(pods, func(p Pod) bool { return pod == "" || p.Name == pod })
	if len(pods) == 0 {
		return Pod{}, fmt.Errorf("minato has no pod %q here; `minato status` lists its pods", pod)
	}

	p, _, err := c.findServingPod(ctx, pods, componentForView(view))
	if errors.Is(err, errComponentNotRunning) {
		err = fmt.Errorf("there are no %s to show: %w", view, err)
	}
	if err != nil {
		return p, err
	}

	body, err := c.sendRequest(ctx, p, "/show/"+view, q.ShowParams(), c.longTimeout())
	if err == nil {
		defer body.Close()
		_, err = io.Copy(w, body)
	}
	if err != nil && !isNotFound(err) {
		err = fmt.Errorf("ask %s: %w", p, err)
	}
	return p, err
}

var (
	errComponentNotRunning = errors.New("no minato pod here runs the component")
	errNotServing          = errors.New("the agent does not serve its node now")
	errReportRejected      = errors.New("the report is not the wanted one")
)

// findServingPod returns a pod that responds and runs component, with its report. An empty component matches any pod.
func (c *Cluster) findServingPod(ctx context.Context, pods []Pod, component string) (Pod, *report.Pod, error) {
	pods = filter(pods, func(p Pod) bool { return isAgent(p) || component == "" || p.Workload == component })
	slices.SortStableFunc(pods, func(a, b Pod) int { return cmp.Compare(podRank(a, component), podRank(b, component)) })
	pods = pods[:min(len(pods), maxParallelRequests)]

	reports, errs := c.fetchFirstAcceptedReport(ctx, pods, func(r *report.Pod) bool {
		return r.Serving && (component == "" || r.Serves(component))
	})

	// Return the accepted pod. If there is none, find out whether the pods failed or just lack the component.
	failures := namesByMessage{}
	withoutComponent := 0
	for i, p := range pods {
		switch {
		case errs[i] == nil:
			return p, reports[i], nil
		case errs[i] != errReportRejected:
			failures.add(errs[i].Error(), p.Name)
		case reports[i].Serving:
			withoutComponent++
		default:
			failures.add(errNotServing.Error(), p.Name)
		}
	}

	// All agents run the same components. If one lacks the component, so do the agents that did not answer.
	onlyAgents := !slices.ContainsFunc(pods, func(p Pod) bool { return !isAgent(p) })
	if len(failures) == 0 || (withoutComponent > 0 && onlyAgents) {
		return Pod{}, nil, fmt.Errorf("%w %s", errComponentNotRunning, component)
	}
	return Pod{}, nil, errors.New(strings.Join(failures.lines(), "; "))
}

// podRank orders the candidates for a query about component; lower is better. It prefers ready pods, then the
// component's own workload over agents, then the default IngressClass.
func podRank(p Pod, component string) int {
	var rank int
	if !p.Ready || p.Terminating {
		rank += 4
	}
	if component != "" && isAgent(p) {
		rank += 2
	}
	if p.Class != "" && p.Class != "minato" {
		rank++
	}
	return rank
}

// fetchFirstAcceptedReport fetches reports from pods until accept returns true for one. It returns a report and an
// error for each pod; only an accepted report has a nil error. The other pods are asked only if the first one fails or
// is slow, as when its node has just died.
func (c *Cluster) fetchFirstAcceptedReport(
	ctx context.Context, pods []Pod, accept func(*report.Pod) bool,
) ([]*report.Pod, []error) {
	reports := make([]*report.Pod, len(pods))
	errs := make([]error, len(pods))
	ctx, stop := context.WithCancel(ctx)
	defer stop()

	// The other pods wait until the first one has failed, or has used a fifth of the timeout.
	headStart, endHeadStart := context.WithTimeout(ctx, c.Timeout/5)
	defer endHeadStart()

	forEachParallel(len(pods), func(i int) {
		if i == 0 {
			defer endHeadStart()
		} else {
			<-headStart.Done()
		}

		errs[i] = ctx.Err()
		if errs[i] != nil {
			return
		}

		reports[i], errs[i] = c.fetchReport(ctx, pods[i])
		switch {
		case errs[i] != nil:
		case accept(reports[i]):
			stop()
		default:
			errs[i] = errReportRejected
		}
	})
	return reports, errs
}

// Diff compares the kernel state of q.Node, or of all nodes, with the desired state and prints the differences. The
// error names the nodes that could not be compared; the differences on the other nodes are still printed.
func (c *Cluster) Diff(ctx context.Context, q controlsocket.Query, w io.Writer) (equal bool, err error) {
	nodes, err := c.listAgentNodes(ctx, q.Node)
	if err != nil {
		return false, err
	}

	differences, errs := c.diffNodes(ctx, nodes)
	if err := report.WriteDifferences(w, q.Output, differences); err != nil {
		return false, err
	}
	return len(differences) == 0, unreachedNodesError(nodes, errs)
}

func (c *Cluster) diffNodes(ctx context.Context, nodes []node) (differences []report.Difference, errs []error) {
	textsByNode := make([][]string, len(nodes))
	errs = make([]error, len(nodes))
	forEachParallel(len(nodes), func(i int) {
		textsByNode[i], errs[i] = getNodeJSON[[]string](ctx, c, nodes[i], "/diff", nil, c.longTimeout())
	})

	differences = []report.Difference{}
	for i, n := range nodes {
		for _, text := range textsByNode[i] {
			differences = append(differences, report.Difference{Node: n.name, Text: text})
		}
	}
	return differences, errs
}
