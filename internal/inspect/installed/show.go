package installed

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/url"
	"slices"
	"strings"

	"minato/internal/inspect/report"
	"minato/internal/sys/controlsocket"
)

// componentForView returns the job that a pod needs for a view of `show`; it is empty if any pod has the view.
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

// Show prints a view as one pod has it, and returns this pod. q.Node and pod may limit the choice.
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
	if errors.Is(err, errNoComponent) {
		err = fmt.Errorf("there are no %s to show: %w", view, err)
	}
	if err != nil {
		return p, err
	}

	body, err := c.sendRequest(ctx, p, "/show/"+view, url.Values{"selector": {q.Selector}, "output": {q.Output}}, c.longTimeout())
	if err == nil {
		defer body.Close()
		_, err = io.Copy(w, body)
	}
	if err != nil && !errors.As(err, new(notFoundError)) {
		err = fmt.Errorf("ask %s: %w", p, err)
	}
	return p, err
}

var (
	errNoComponent    = errors.New("no minato pod here runs the component")
	errNotServing     = errors.New("the agent does not serve its node now")
	errReportRejected = errors.New("the report is not the wanted one")
)

// findServingPod finds a pod that answers and has a job. It prefers ready pods, the job's own workload, and the usual class.
func (c *Cluster) findServingPod(ctx context.Context, pods []Pod, component string) (Pod, *report.Pod, error) {
	pods = filter(pods, func(p Pod) bool { return isAgent(p) || component == "" || p.Workload == component })
	rank := func(p Pod) (n int) {
		for _, worse := range []bool{!p.Ready || p.Terminating, component != "" && isAgent(p),
			p.Class != "" && p.Class != "minato"} {
			n *= 2
			if worse {
				n++
			}
		}
		return n
	}

	slices.SortStableFunc(pods, func(a, b Pod) int { return cmp.Compare(rank(a), rank(b)) })
	pods = pods[:min(len(pods), maxParallelRequests)]
	reports, errs := c.raceReports(ctx, pods, func(r *report.Pod) bool { return r.Serving && (component == "" || r.Serves(component)) })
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

	if len(failures) == 0 || (withoutComponent > 0 && !slices.ContainsFunc(pods, func(p Pod) bool { return !isAgent(p) })) {
		return Pod{}, nil, fmt.Errorf("%w %s", errNoComponent, component) // all agents have the same jobs
	}
	return Pod{}, nil, errors.New(strings.Join(failures.lines(), "; "))
}

// raceReports asks pods for their reports until one is accepted; only then is its error nil. The first pod nearly always is,
// so the others are asked only when it fails or is slow. A node may just have died.
func (c *Cluster) raceReports(ctx context.Context, pods []Pod, accept func(*report.Pod) bool) ([]*report.Pod, []error) {
	reports := make([]*report.Pod, len(pods))
	errs := make([]error, len(pods))
	ctx, stop := context.WithCancel(ctx)
	defer stop()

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

// Diff compares the kernel of q.Node, or of all nodes, with the plan, and prints the differences. The error names the
// nodes that could not be compared; the differences of the others are printed all the same.
func (c *Cluster) Diff(ctx context.Context, q controlsocket.Query, w io.Writer) (equal bool, err error) {
	nodes, err := c.listAgentNodes(ctx, q.Node)
	if err != nil {
		return false, err
	}
	differences, errs := c.diffNodes(ctx, nodes)
	if err := report.WriteDifferences(w, q.Output, differences); err != nil {
		return false, err
	}
	return len(differences) == 0, incompleteError(nodes, errs)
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
