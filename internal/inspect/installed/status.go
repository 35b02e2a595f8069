package installed

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"minato/internal/apply/status"
	"minato/internal/inspect/report"
)

// Status is the state of minato in a cluster. `minato status -o json` prints it.
type Status struct {
	// Healthy covers only what could be checked. A pod that the account may not query counts as healthy if it is Ready.
	Healthy      bool                      `json:"healthy"`
	APIServerURL string                    `json:"api"`
	Pods         []PodStatus               `json:"pods"`
	Components   []report.ClusterComponent `json:"jobs,omitempty"`
	Addresses    []report.Address          `json:"addresses"`
	Sessions     []status.BGPSession       `json:"sessions,omitempty"`
	Problems     []string                  `json:"problems,omitempty"` // cluster-wide
	Warnings     []string                  `json:"warnings,omitempty"` // do not affect Healthy
	NotChecked   []string                  `json:"notChecked,omitempty"`

	// Doctor uses these details. Some of them also appear as text in Problems and Warnings.
	duplicateAnnouncements, leaderProblems           []string
	workloadFaults, missingValues, componentWarnings []report.Fault
}

// PodStatus is the state of one pod.
type PodStatus struct {
	Pod
	Healthy bool        `json:"healthy"`
	State   string      `json:"state"`            // a short summary; details are in Report
	Report  *report.Pod `json:"report,omitempty"` // nil if the pod did not respond

	reportErr error
}

// Status queries all pods, or only those on node if it is not empty. It returns ErrNotInstalled if the cluster has no
// minato pods.
func (c *Cluster) Status(ctx context.Context, node string) (Status, error) {
	var overview report.Overview
	var overviewErr error
	if c.ReadOverview != nil && node == "" {
		overviewCtx, cancel := context.WithTimeout(ctx, c.longTimeout())
		overview, overviewErr = c.ReadOverview(overviewCtx, c.api)
		cancel()
	}

	// Missing permissions or resources only make the overview "not checked". Any other error is a fault.
	if overviewErr != nil && !apierrors.IsForbidden(overviewErr) && !apierrors.IsNotFound(overviewErr) {
		overview.Faults = append(overview.Faults, report.Fault{
			Advice: "try again, and check the API servers",
			Text:   "cannot check whether the components are up: " + oneLine(overviewErr.Error()),
		})
		overviewErr = nil
	}

	pods, forbidden, err := c.findPods(ctx, node)
	// Having no pods is not an error if minato's workloads exist, because the overview then says why they have none.
	if err != nil && (!errors.Is(err, ErrNotInstalled) || !overview.Installed) {
		return Status{}, err
	}

	statuses := make([]PodStatus, len(pods))
	forEachParallel(len(pods), func(i int) {
		statuses[i].Pod = pods[i]
		statuses[i].Report, statuses[i].reportErr = c.fetchReport(ctx, pods[i])
	})

	s := buildStatus(statuses, node == "")
	s.APIServerURL = c.restConfig.Host
	if node == "" {
		s.addOverview(overview)
	}
	if overviewErr != nil {
		reason, _, _ := strings.Cut(overviewErr.Error(), "\n")
		s.NotChecked = append(s.NotChecked, "whether the components are up: "+reason)
	}

	for _, namespace := range forbidden {
		s.NotChecked = append(s.NotChecked, "namespace "+namespace+": this account lacks the permission `list pods` there")
	}
	return s, ctx.Err()
}

// buildStatus evaluates the pods' reports. Cluster-wide checks run only if allNodes is true.
func buildStatus(pods []PodStatus, allNodes bool) Status {
	s := Status{Pods: pods, Healthy: true}
	// Find the nodes that have a serving agent. On those nodes, a second agent that does not serve is still healthy.
	served := map[string]bool{}
	notChecked := namesByMessage{}
	for _, p := range pods {
		reportsServing := p.Report != nil && p.Report.Serving
		assumedServing := p.isUnchecked() && p.Ready
		if isAgent(p.Pod) && (reportsServing || assumedServing) {
			served[p.Node] = true
		}
	}

	for i := range pods {
		p := &pods[i]
		p.State, p.Healthy = p.evaluateHealth(served[p.Node])
		s.Healthy = s.Healthy && p.Healthy
		if p.isUnchecked() {
			notChecked.add(p.reportErr.Error(), p.Name)
		}
	}

	s.NotChecked = notChecked.lines()
	s.Sessions = mergeSessions(pods)
	s.mergeAddresses()
	s.Warnings = slices.Concat(s.duplicateAnnouncements, report.SessionWarnings(s.Sessions))
	if allNodes {
		s.leaderProblems = missingLeaderProblems(pods)
		s.Problems = slices.Clone(s.leaderProblems)
		s.Warnings = append(s.Warnings, heartbeatWarnings(pods)...)
	}

	s.Healthy = s.Healthy && len(s.Problems) == 0
	return s
}

// addOverview merges the component overview from the API into s, and adds the address outages that the pods report.
func (s *Status) addOverview(overview report.Overview) {
	var allocation report.Allocation
	for _, p := range s.Pods {
		if p.Report.Serves(report.ComponentLoadBalancer) && p.Report.Leader {
			allocation = p.Report.Allocation
		}
	}

	overview.AddAddressOutages(s.Addresses, allocation)
	s.Components = overview.Components
	s.workloadFaults = overview.Faults
	s.missingValues = overview.MissingValues
	s.componentWarnings = overview.Warnings

	for _, component := range s.Components {
		for _, f := range component.Outages {
			s.Problems = append(s.Problems, component.Name+": "+f.Text)
		}
	}
	for _, f := range overview.Faults {
		s.Problems = append(s.Problems, f.Text)
	}
	s.Healthy = s.Healthy && len(s.Problems) == 0
}

func (p PodStatus) isUnchecked() bool { return errors.As(p.reportErr, new(uncheckedError)) }

// evaluateHealth returns a short description of the pod's state, and whether it is healthy. nodeServed is true if some
// agent serves the pod's node.
func (p PodStatus) evaluateHealth(nodeServed bool) (state string, healthy bool) {
	r := p.Report
	switch {
	case p.Terminating && (nodeServed || !isAgent(p.Pod)):
		return "ok; terminating", true
	case p.NotRunningReason != "":
		return "not running: " + p.NotRunningReason, false
	case p.isUnchecked() && p.Ready:
		return "ok; Ready, but not asked", true
	case p.isUnchecked():
		return "not Ready, and not asked", false
	case r == nil:
		return "no answer: " + p.reportErr.Error(), false
	case len(r.Faults()) > 0:
		return "failing", false
	case !r.Serving && !nodeServed:
		return "starting", false
	case r.Standby:
		return "ok; replaced by a newer agent", true
	case !r.Serving:
		return "ok; about to replace the other agent", true
	case !p.Ready:
		return "not Ready", false
	}
	return "ok", true
}

// electionGroup names the pods that elect p's leader, as in "the DNS pods". For an agent, those are the pods of
// minato-controller if it is installed. An agent that runs only the proxy needs no leader, and gets "".
func (p PodStatus) electionGroup(hasController bool) string {
	switch {
	case p.Workload == WorkloadDNS:
		return "the DNS pods"
	case p.Workload == WorkloadIngress:
		return "the Ingress pods of class " + p.Class
	case p.Report != nil && slices.Equal(p.Report.EnabledComponents, []string{report.ComponentProxy}):
		return ""
	case hasController:
		return "the pods of minato-controller"
	}
	return "the agents"
}

// missingLeaderProblems returns a message for each election group in which all running pods responded and none is the
// leader.
func missingLeaderProblems(pods []PodStatus) (problems []string) {
	mayHaveLeader := map[string]bool{}
	hasController := slices.ContainsFunc(pods, func(p PodStatus) bool {
		return p.Workload == WorkloadController || (p.Report != nil && p.Report.HasController)
	})

	for _, p := range pods {
		if group := p.electionGroup(hasController); group != "" && p.NotRunningReason == "" {
			mayHaveLeader[group] = mayHaveLeader[group] || p.Report == nil || p.Report.Leader
		}
	}

	for _, group := range slices.Sorted(maps.Keys(mayHaveLeader)) {
		if !mayHaveLeader[group] {
			problems = append(problems,
				group+" have no leader, so they write no status and no Events; an election takes up to 20 s")
		}
	}
	return problems
}

// heartbeatSenders returns the agents that send heartbeats.
func heartbeatSenders(pods []PodStatus) []PodStatus {
	return filter(pods, func(p PodStatus) bool { return p.Report != nil && p.Report.SendsHeartbeats })
}

// heartbeatWarnings returns a warning for each node whose heartbeats do not reach all agents.
func heartbeatWarnings(pods []PodStatus) (warnings []string) {
	agents := heartbeatSenders(pods)
	missedBy := namesByMessage{}
	for _, p := range agents {
		states := map[string]string{}
		for _, other := range agents {
			states[other.Node] = report.HeartbeatDead // the default, as reports omit nodes that were never heard from
		}
		for _, h := range p.Report.Heartbeats {
			states[h.Node] = h.State
			if h.Unheard {
				states[h.Node] = report.HeartbeatDead
			}
		}
		for node, state := range states {
			if node != p.Node && state == report.HeartbeatDead {
				missedBy.add(node, p.Node)
			}
		}
	}

	for _, node := range slices.Sorted(maps.Keys(missedBy)) {
		warnings = append(warnings, fmt.Sprintf("no heartbeats from %s reach %s", node, joinTruncated(missedBy[node])))
	}
	return slices.Concat(doubtWarnings(pods), warnings, verdictWarnings(pods))
}

// doubtWarnings returns one warning about all agents that are in doubt, if there are any.
func doubtWarnings(pods []PodStatus) []string {
	var nodes []string
	for _, p := range pods {
		if p.Report != nil && p.Report.InDoubt {
			nodes = append(nodes, p.Node)
		}
	}

	if len(nodes) == 0 {
		return nil
	}
	return []string{report.DoubtWarning(joinTruncated(nodes))}
}

// verdictWarnings returns a warning for each node on which an agent of a large cluster has read a verdict, and for each
// reason why verdicts are held back.
func verdictWarnings(pods []PodStatus) (warnings []string) {
	for _, p := range pods {
		if p.Report == nil || !p.Report.UsesObservers {
			continue
		}

		if hold := p.Report.VerdictHold; hold.Reason != "" {
			warning := "failover waits for Kubernetes, because " + hold.Reason
			if len(hold.Nodes) > 0 {
				warning += ": " + joinTruncated(hold.Nodes)
			}
			warnings = append(warnings, warning)
		}

		if nodes := p.Report.UnreachableAgents; len(nodes) > 0 {
			warnings = append(warnings, fmt.Sprintf("failover waits for Kubernetes on %s, because no heartbeats were ever "+
				"received from there", joinTruncated(nodes)))
		}

		for _, h := range p.Report.Heartbeats {
			if h.State == report.HeartbeatDead || h.State == report.HeartbeatStopped {
				warnings = append(warnings, fmt.Sprintf("no heartbeats from %s reach most of its observers", h.Node))
			}
		}
	}

	slices.Sort(warnings)
	return slices.Compact(warnings)
}

// mergeAddresses fills s.Addresses with one row per LoadBalancer IP. The report of the announcing node takes precedence
// over the leader's plan.
func (s *Status) mergeAddresses() {
	rows := map[netip.Addr]report.Address{}
	agentAnswered := map[string]bool{}
	bgpByAddr := map[netip.Addr]*report.BGPRouting{}
	states := newSessionStates(s.Sessions)
	// Several pods may report the same address. Prefer a report that it is announced, then one that says why not.
	rank := func(a report.Address) int {
		if a.Announced {
			return 2
		}
		return min(len(a.Reason), 1)
	}

	for _, p := range s.Pods {
		if !p.Report.Serves(report.ComponentLoadBalancer) {
			continue
		}

		agentAnswered[p.Node] = agentAnswered[p.Node] || isAgent(p.Pod)
		for _, a := range p.Report.Addresses {
			if a.BGP != nil {
				bgpByAddr[a.Address] = states.applyTo(*a.BGP)
			}
			old, known := rows[a.Address]
			announcedTwice := old.Announced && a.Announced && old.Node != "" && a.Node != ""
			if announcedTwice && old.Node != a.Node {
				s.duplicateAnnouncements = append(s.duplicateAnnouncements,
					fmt.Sprintf("both %s and %s announce %s", old.Node, a.Node, a.Address))
			}
			if !known || rank(a) > rank(old) {
				rows[a.Address] = a
			}
		}
	}

	// Complete each row with its BGP state, or with the reason why the elected node does not announce it.
	s.Addresses = []report.Address{}
	for _, addr := range slices.SortedFunc(maps.Keys(rows), netip.Addr.Compare) {
		a := rows[addr]
		a.BGP = bgpByAddr[addr]
		if a.BGP != nil && a.BGP.BGPOnly {
			a.Node = ""
			a.Announced = a.BGP.Advertised
			a.Reason = a.BGP.Reason
		} else if !a.Announced && agentAnswered[a.Node] {
			a.Reason = cmp.Or(a.Reason, a.Node+" is chosen, but does not announce it yet")
		} else if !a.Announced {
			// The elected node's agent did not answer, but may well be announcing the address. Do not report an outage of the
			// address; the agent's failure is reported separately.
			a.MustBeAnnounced = a.MustBeAnnounced && a.Node == ""
			a.Reason = cmp.Or(a.Reason, a.Node+" is chosen, but its agent was not queried or has not answered")
		}
		s.Addresses = append(s.Addresses, a)
	}
}

// versions returns the sorted, distinct versions of the pods that responded.
func (s Status) versions() []string {
	versions := map[string]bool{}
	for _, p := range s.Pods {
		if p.Report != nil {
			versions[p.Report.Version] = true
		}
	}
	return slices.Sorted(maps.Keys(versions))
}
