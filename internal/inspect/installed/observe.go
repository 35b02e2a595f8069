package installed

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"minato/internal/inspect/report"
	"minato/internal/model/observed"
	"minato/internal/sys/controlsocket"
)

// podListAgePerPod is how long Observe reuses its list of pods, for each pod in it. A list of 5,000 agents is expensive
// for the API server, and is reused for 50 seconds. A small cluster is listed at every call.
const podListAgePerPod = 10 * time.Millisecond

// Observe returns what the pods that serve DNS or HTTP have recently seen. A pod that does not respond within
// ObserveTimeout is only listed as unwatched. It returns ErrNotInstalled if the cluster has no minato pods.
func (c *Cluster) Observe(ctx context.Context) (observed.Reports, error) {
	list := c.observedPods.Load()
	if list == nil || time.Since(list.listedAt) >= time.Duration(len(list.pods))*podListAgePerPod {
		pods, forbidden, err := c.findPods(ctx, "")
		if err != nil {
			return observed.Reports{}, err
		}
		list = &podList{pods: pods, forbidden: forbidden, listedAt: time.Now()}
		c.observedPods.Store(list)
	}
	return c.observePods(ctx, list, c.ObserveTimeout), ctx.Err()
}

// podList is a result of findPods.
type podList struct {
	pods      []Pod
	forbidden []string
	listedAt  time.Time
}

// podReport is the response of one pod.
type podReport struct {
	pod    Pod
	report observed.Report
	err    error
}

// observePods asks the pods in parallel, and waits up to timeout for each.
func (c *Cluster) observePods(ctx context.Context, list *podList, timeout time.Duration) observed.Reports {
	groups := groupReporters(list.pods)
	responses := make([][]podReport, len(groups))
	var running sync.WaitGroup
	for i, group := range groups {
		running.Go(func() { responses[i] = c.observeGroup(ctx, group, timeout) })
	}
	running.Wait()

	var result observed.Reports
	failures := namesByMessage{}
	for _, r := range slices.Concat(responses...) {
		switch {
		case r.err != nil:
			failures.add(oneLine(r.err.Error()), r.pod.String())
		case r.report.ServesDNS || r.report.ServesHTTP: // an agent that waits to take over its node serves neither
			r.report.Reporter = r.pod.Namespace + "/" + r.pod.Name
			r.report.Node = r.pod.Node
			result.Reports = append(result.Reports, r.report)
		}
	}

	for _, namespace := range list.forbidden {
		failures.add("this account lacks the permission `list pods` there", "namespace "+namespace)
	}
	result.Unwatched = failures.lines()
	return result
}

// groupReporters groups the pods that may serve DNS or HTTP. The agents of one pod template form a group, because they
// run the same components. The DNS and Ingress pods form another.
func groupReporters(pods []Pod) (groups [][]Pod) {
	byTemplate := map[string][]Pod{}
	for _, p := range pods {
		switch p.Workload {
		case WorkloadAgent:
			// Without a revision, nothing is known about the template, so the agent is a group of its own.
			key := p.Namespace + "/" + cmp.Or(p.templateRevision, p.Name)
			byTemplate[key] = append(byTemplate[key], p)
		case WorkloadDNS, WorkloadIngress:
			byTemplate[""] = append(byTemplate[""], p)
		}
	}

	for _, key := range slices.Sorted(maps.Keys(byTemplate)) {
		groups = append(groups, byTemplate[key])
	}
	return groups
}

// observeGroup asks one group of groupReporters. It skips agents that serve neither DNS nor HTTP.
func (c *Cluster) observeGroup(ctx context.Context, pods []Pod, timeout time.Duration) []podReport {
	var groupErr error
	if isAgent(pods[0]) {
		var isReporter bool
		isReporter, groupErr = c.agentsServeDNSOrHTTP(ctx, pods, timeout)
		if groupErr == nil && !isReporter {
			return nil
		}
	}

	responses := make([]podReport, len(pods))
	forEachParallel(len(pods), func(i int) {
		r := &responses[i]
		r.pod, r.err = pods[i], groupErr
		if groupErr == nil {
			r.report, r.err = getJSON[observed.Report](ctx, c, r.pod, controlsocket.ObservedPath, nil, timeout)
		}
	})
	return responses
}

// agentsServeDNSOrHTTP asks up to three agents that share a pod template about their components. It does not wait for
// the third, so that a dead node causes no delay. A single "no" is not enough, because an agent disables both
// components while its node has no address.
func (c *Cluster) agentsServeDNSOrHTTP(ctx context.Context, agents []Pod, timeout time.Duration) (bool, error) {
	if ready := filter(agents, func(p Pod) bool { return p.Ready }); len(ready) > 0 {
		agents = ready
	}
	sample := slices.Compact([]int{0, len(agents) / 2, len(agents) - 1})

	type response struct {
		components []string
		err        error
	}
	// The slower requests are not canceled, because that would close connections that the next call can reuse.
	responses := make(chan response, len(sample))
	for _, i := range sample {
		go func() {
			status, err := getJSON[report.Pod](ctx, c, agents[i], "/status", nil, timeout)
			responses <- response{status.EnabledComponents, err}
		}()
	}

	var lastErr error
	oneServesNeither := false
	for range sample {
		switch r := <-responses; {
		case r.err != nil:
			lastErr = r.err
		case slices.Contains(r.components, report.ComponentDNS), slices.Contains(r.components, report.ComponentIngress):
			return true, nil
		case oneServesNeither:
			return false, nil
		default:
			oneServesNeither = true
		}
	}

	if oneServesNeither {
		return false, nil
	}
	return false, lastErr
}
