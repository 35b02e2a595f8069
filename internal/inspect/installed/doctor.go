package installed

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/inspect/report"
	"minato/internal/model"
	"minato/internal/sys/version"
	"minato/internal/text/checklist"
	"minato/internal/text/plural"
)

// findings collects the results of checks.
type findings []checklist.Result

// add records one finding for each of lines, and attaches fix to the last finding. It truncates long lists, and reports
// whether it added anything.
func (f *findings) add(check string, level checklist.Level, fix string, lines ...string) bool {
	const maxLines = 10
	if len(lines) > maxLines {
		// The capacity limit makes append copy the lines, instead of overwriting the caller's slice.
		lines = append(lines[:maxLines-1:maxLines-1], fmt.Sprintf("and %d more", len(lines)-maxLines+1))
	}

	for i, line := range lines {
		*f = append(*f, checklist.Result{Check: check, Level: level, Message: line})
		if i == len(lines)-1 {
			(*f)[len(*f)-1].Fix = fix
		}
	}
	return len(lines) > 0
}

// addOrOK is like add, but records okMessage as a passed check if there are no lines.
func (f *findings) addOrOK(check, okMessage string, level checklist.Level, fix string, lines ...string) {
	if !f.add(check, level, fix, lines...) {
		f.add(check, checklist.OK, "", okMessage)
	}
}

// Doctor checks the installation, and the nodes on which it runs. Each finding says what to do.
func (c *Cluster) Doctor(ctx context.Context) ([]checklist.Result, error) {
	s, err := c.Status(ctx, "")
	if err != nil {
		return nil, err
	}

	var f findings
	f.checkComponents(s)
	f.checkPods(s)
	f.checkCrossPodState(s)
	f.checkReplicaSpread(s)

	var proxies []Pod
	for _, p := range s.Pods {
		if p.Report.Serves(report.ComponentProxy) {
			proxies = append(proxies, p.Pod)
		}
	}

	if slices.ContainsFunc(s.Pods, func(p PodStatus) bool { return isAgent(p.Pod) }) {
		c.checkEveryNodeHasAgent(ctx, &f, s)
	}
	if nodes := groupAgentsByNode(proxies); len(nodes) > 0 {
		c.checkNodeKernels(ctx, &f, nodes)
	}

	f.add("not checked", checklist.Warn, "", s.NotChecked...)
	return f, ctx.Err()
}

// checkComponents reports which workload serves each component, and what is missing from the installation.
func (f *findings) checkComponents(s Status) {
	for _, component := range s.Components {
		for _, outage := range component.Outages {
			f.add("jobs", checklist.Fail, outage.Advice, component.Name+": "+outage.Text)
		}
		if len(component.Outages) == 0 {
			f.add("jobs", checklist.OK, "",
				component.Name+": "+cmp.Or(strings.Join(component.ServedBy, ", "), strings.TrimPrefix(component.State(), "ok; ")))
		}
	}

	for _, warning := range s.componentWarnings {
		f.add("jobs", checklist.Warn, warning.Advice, warning.Text)
	}

	for _, fault := range s.workloadFaults {
		f.add("workloads", checklist.Fail, fault.Advice, fault.Text)
	}

	for _, hint := range s.missingValues {
		f.add("values", checklist.Warn, hint.Advice, hint.Text)
	}
}

// checkPods reports the faults and warnings of the pods, and any version skew.
func (f *findings) checkPods(s Status) {
	broken := namesByMessage{}
	warned := namesByMessage{}
	images := namesByMessage{}
	examplePodArgs := ""
	for _, p := range s.Pods {
		faults := p.faultLines()
		if !p.Healthy && len(faults) == 0 {
			faults = []string{p.State}
		}
		for _, text := range faults {
			broken.add(text, p.Name)
			examplePodArgs = "-n " + p.Namespace + " " + p.Name
		}
		for _, text := range p.warningLines() {
			warned.add(text, p.Name)
		}
		images.add(p.Image, p.Name)
	}

	f.addOrOK("pods", "no fault in "+plural.Count(len(s.Pods), "pod"), checklist.Fail,
		"see `kubectl describe pod "+examplePodArgs+"` and `kubectl logs "+examplePodArgs+"`", broken.lines()...)
	f.add("pods", checklist.Warn, "", warned.lines()...)

	switch versions := s.versions(); {
	case len(versions) > 1:
		f.add("version", checklist.Warn, "finish the update; `minato status` shows the version of each pod",
			"the pods run "+strings.Join(versions, " and "))
	case len(images) > 1:
		f.add("version", checklist.Warn, "finish the update", images.lines()...)
	case len(versions) == 1 && versions[0] != version.Release:
		f.add("version", checklist.Warn, "use a client of the same release, so that `explain` matches what the pods do",
			"the pods run "+versions[0]+", and this binary is "+version.Release)
	case len(versions) == 1:
		f.add("version", checklist.OK, "", versions[0])
	}
}

// checkCrossPodState checks the state that spans pods: leader election, heartbeats, announcements, BGP sessions and
// whether the DNS pods receive queries.
func (f *findings) checkCrossPodState(s Status) {
	var leaders, unannounced []string
	var agents, dns, servingDNS int
	for _, p := range s.Pods {
		if p.Report != nil && p.Report.Leader {
			leaders = append(leaders, p.Name)
		}
		if isAgent(p.Pod) && p.Report != nil && p.Report.Serving {
			agents++
		}
		if p.Workload == WorkloadDNS {
			dns++
			if p.servesDNS {
				servingDNS++
			}
		}
	}

	if len(leaders)+len(s.leaderProblems) > 0 {
		f.addOrOK("leaders", joinTruncated(leaders), checklist.Fail, "if this persists, see the logs of these pods",
			s.leaderProblems...)
	}

	senders := heartbeatSenders(s.Pods)
	switch {
	case len(senders) > 0:
		f.addOrOK("heartbeats", "all are received, among "+plural.Count(len(senders), "agent"), checklist.Warn,
			fmt.Sprintf("check the nodes, that UDP port %d is open between them, and that all agents have the same key",
				model.HeartbeatPort), heartbeatWarnings(s.Pods)...)
	case slices.ContainsFunc(s.Pods, func(p PodStatus) bool { return p.Report != nil && p.Report.UsesObservers }):
		f.addOrOK("heartbeats", "no node has a verdict of its observers", checklist.Warn,
			fmt.Sprintf("check these nodes, and that UDP port %d is open", model.HeartbeatPort), heartbeatWarnings(s.Pods)...)
	case agents > 1:
		f.add("heartbeats", checklist.Warn,
			"create the Secret minato-heartbeat; see docs/guides/loadbalancer.md",
			"the agents send no heartbeats, so traffic leaves a failed node only when it becomes NotReady")
	}

	for _, a := range s.Addresses {
		if problem := a.Problem(); problem != "" {
			unannounced = append(unannounced, fmt.Sprintf("%s of %s: %s", a.Address, joinTruncated(a.Services), problem))
		}
	}

	if len(s.Addresses) > 0 {
		f.addOrOK("addresses", fmt.Sprint(len(s.Addresses), " announced"), checklist.Warn,
			"`minato explain ADDRESS:PORT --from lan` says what to change", append(unannounced, s.duplicateAnnouncements...)...)
	}

	if len(s.Sessions) > 0 {
		f.addOrOK("bgp", plural.Count(len(s.Sessions), "session")+" up", checklist.Warn,
			"compare the BGPPeer with the router's configuration; `minato status` shows all sessions",
			report.SessionWarnings(s.Sessions)...)
	}

	if dns > 0 && servingDNS == 0 {
		f.add("dns", checklist.Warn, "switch with `minato migrate cluster --switch dns`",
			"the DNS pods get no queries, because they lack the label k8s-app=kube-dns")
	}
}

// checkReplicaSpread warns if all DNS or Ingress replicas run on one node. That happens if the other nodes became ready
// only after the pods were scheduled.
func (f *findings) checkReplicaSpread(s Status) {
	nodes := map[string]bool{}
	replicas := map[string][]Pod{}
	for _, p := range s.Pods {
		if !p.Ready || p.Terminating {
			continue
		}
		nodes[p.Node] = true
		if p.Workload == WorkloadDNS || p.Workload == WorkloadIngress {
			name := p.Workload
			if p.Class != "" {
				name += " for class " + p.Class
			}
			replicas[name] = append(replicas[name], p.Pod)
		}
	}

	for _, name := range slices.Sorted(maps.Keys(replicas)) {
		pods := replicas[name]
		first := pods[0]
		isSpread := slices.ContainsFunc(pods, func(p Pod) bool { return p.Node != first.Node })
		if len(nodes) > 1 && len(pods) > 1 && !isSpread {
			f.add("spread", checklist.Warn,
				fmt.Sprintf("if another node can run the pod, run `kubectl delete pod -n %s %s`", first.Namespace, first.Name),
				fmt.Sprintf("all ready pods of %s run on %s, so they fail together", name, first.Node))
		}
	}
}

// checkEveryNodeHasAgent looks for nodes without an agent.
func (c *Cluster) checkEveryNodeHasAgent(ctx context.Context, f *findings, s Status) {
	ctx, cancel := context.WithTimeout(ctx, c.longTimeout())
	defer cancel()

	list, err := c.api.CoreV1().Nodes().List(ctx, metav1.ListOptions{ResourceVersion: "0"})
	if err != nil {
		f.add("nodes", checklist.Warn, "", "cannot be checked: "+err.Error())
		return
	}

	covered := map[string]bool{}
	for _, p := range s.Pods {
		covered[p.Node] = covered[p.Node] || isAgent(p.Pod)
	}

	uncovered := namesByMessage{}
	for _, n := range list.Items {
		if !covered[n.Name] && n.Labels[corev1.LabelOSStable] != "windows" {
			uncovered.add("no agent, so Services work there only with another proxy", n.Name)
		}
	}

	f.addOrOK("nodes", "every node has an agent", checklist.Warn,
		"check the label minato.io/agent of these nodes, and the DaemonSet's nodeSelector and tolerations",
		uncovered.lines()...)
}

// checkNodeKernels examines the kernels of the nodes whose agents have answered.
func (c *Cluster) checkNodeKernels(ctx context.Context, f *findings, nodes []node) {
	differences, errs := c.diffNodes(ctx, nodes)
	machines := make([]report.NodeNetwork, len(nodes))
	machineErrs := make([]error, len(nodes))
	forEachParallel(len(nodes), func(i int) { machines[i], machineErrs[i] = c.fetchMachineReport(ctx, nodes[i]) })

	different := namesByMessage{}
	failed := namesByMessage{}
	leftovers := namesByMessage{}
	forwardingOff := namesByMessage{}
	conntrackFull := namesByMessage{}
	closedChains := namesByMessage{}
	strictRPFilter := namesByMessage{}
	for _, d := range differences {
		different.add("the rules in the kernel differ from the expected ones", d.Node)
	}

	for i, m := range machines {
		name := nodes[i].name
		if err := cmp.Or(errs[i], machineErrs[i]); err != nil {
			failed.add(err.Error(), name)
		}
		if len(m.KubeProxyRules) > 0 {
			leftovers.add("kube-proxy has rules too, which may translate connections first", name)
		}
		for _, sysctl := range m.DisabledForwardingSysctls {
			forwardingOff.add(sysctl+" is 0", name)
		}
		for _, chain := range m.BlockingChains {
			closedChains.add("the nftables chain "+chain+" drops forwarded packets unless a rule accepts them", name)
		}
		for _, link := range m.StrictRPFilterInterfaces {
			strictRPFilter.add(link+
				" has a strict rp_filter and no default route, so its load balancers drop clients from other "+
				"subnets", name)
		}
		if m.ConntrackMax > 0 && m.ConntrackCount >= m.ConntrackMax/10*9 {
			conntrackFull.add("the table is at least 90 % full; a full one drops new connections", name)
		}
	}

	f.add("kernel", checklist.Warn, "", prefixLines("cannot be checked on ", failed.lines())...)

	// Report the other checks only for the nodes that answered.
	checked := len(nodes)
	for _, names := range failed {
		checked -= len(names)
	}
	if checked == 0 {
		return
	}

	onNodes := " on " + plural.Count(checked, "node")
	f.addOrOK("kernel", "the rules are as expected"+onNodes, checklist.Fail,
		"differences are repaired within seconds; if they persist, see `minato diff`", different.lines()...)
	f.addOrOK("kube-proxy", "no leftover rules"+onNodes, checklist.Warn,
		"finish the migration with `minato migrate cluster --switch proxy`", leftovers.lines()...)
	f.addOrOK("forwarding", "enabled"+onNodes, checklist.Fail,
		"set it to 1 there; the CNI plugin usually does that", forwardingOff.lines()...)
	f.add("firewall", checklist.Warn, "let it accept `ct status dnat` and the pod CIDR, then run `minato verify`",
		closedChains.lines()...)
	f.add("rp_filter", checklist.Warn, "set net.ipv4.conf.all.rp_filter to 2 there", strictRPFilter.lines()...)
	f.addOrOK("conntrack", "the table has room"+onNodes, checklist.Warn,
		"raise net.netfilter.nf_conntrack_max there", conntrackFull.lines()...)
}

func (c *Cluster) fetchMachineReport(ctx context.Context, n node) (report.NodeNetwork, error) {
	return getNodeJSON[report.NodeNetwork](ctx, c, n, "/inspect/"+report.InspectMachine, nil, c.Timeout)
}

// prefixLines prepends prefix to every line, in place.
func prefixLines(prefix string, lines []string) []string {
	for i := range lines {
		lines[i] = prefix + lines[i]
	}
	return lines
}
