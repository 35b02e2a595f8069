package preflight

import (
	"encoding/json"
	"maps"
	"slices"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
)

// TopicUnfinished is the topic of findings about a migration that is in progress or was interrupted.
const TopicUnfinished = "unfinished"

// NonProxyComponents returns the agents' components, other than the proxy, that the cluster currently depends on.
func (c *Cluster) NonProxyComponents(agents *appsv1.DaemonSet) []Component {
	// Drop the unused components. If parts of the cluster could not be read, assume that a component is in use.
	return slices.DeleteFunc(c.AgentComponents(agents), func(component Component) bool {
		switch component {
		case DNS:
			return !slices.ContainsFunc(c.DNSServices(), SelectsAgents)
		case LoadBalancer:
			if !c.isFullyRead() || len(filterItems(c.Nodes, IsNodeTakenOver)) > 0 {
				return false
			}
			return !c.hasPools() || c.yieldsToMetalLB()
		case Ingress:
			return c.isFullyRead() && len(c.Ingresses) == 0
		}
		return true
	})
}

func (c *Cluster) isFullyRead() bool { return len(c.ReadErrors) == 0 }

// AgentsServeProxy reports whether the agents are currently configured to act as the Service proxy.
func (c *Cluster) AgentsServeProxy(agents *appsv1.DaemonSet) bool {
	_, overridden := componentsOverride(agents)
	return !IsStopped(agents) && !overridden && slices.Contains(c.AgentComponents(agents), Proxy)
}

// componentsOverride returns the --components flag in the agents' container command. A revert adds that flag to keep
// the agents running without the proxy.
func componentsOverride(agents *appsv1.DaemonSet) (components string, found bool) {
	command := agents.Spec.Template.Spec.Containers[0].Command
	return ContainerFlag(&corev1.Container{Command: command}, "components")
}

// checkMinato lists minato's own workloads in the report. It also reports duplicate installations, pods that cannot
// start and unfinished migrations.
func checkMinato(c *checker) {
	agents := c.Agents()
	for _, d := range agents {
		for _, component := range c.AgentComponents(d) {
			listsProxy := component == Proxy && (c.AgentsServeProxy(d) || IsStopped(d))
			if listsProxy || slices.Contains(c.NonProxyComponents(d), component) {
				c.addImplementation(component, AgentName, "DaemonSet "+namespacedName(d), daemonSetState(d))
			}
		}
	}

	if len(agents) > 1 {
		c.addFinding(Blocks, Proxy, "installations",
			"minato is installed twice: "+namespacedName(agents[0])+" and "+namespacedName(agents[1]),
			"remove one of them")
	}

	if d := c.MinatoDNS(); d != nil {
		state := deploymentState(d)
		if !c.MinatoServesDNS() {
			state += ", gets no queries"
		}
		c.addImplementation(DNS, DNSWorkloadName, "Deployment "+namespacedName(d), state)
	}

	for _, component := range []Component{Proxy, DNS, LoadBalancer, Ingress} {
		checkPods(c, component)
		if command := c.ConfigMaps.resumeCommand(component); command != "" {
			c.addFinding(Differs, component, TopicUnfinished, "a migration is in progress, or was interrupted",
				"finish it with `"+command+"`")
		}
	}
}

// JournalKey returns the journal key for the migration of a component. Each Ingress class has its own key.
func JournalKey(component Component, class string) string {
	return strings.TrimSuffix(string(component)+"."+class, ".")
}

// MigrateCommand returns the `minato migrate cluster` command line for a migration. direction is "switch" or "revert".
func MigrateCommand(direction string, components []Component, classes []string) string {
	command := "minato migrate cluster --" + direction + " " + JoinComponents(components, ",")
	if len(classes) > 0 {
		command += " --class " + strings.Join(classes, ",")
	}
	return command
}

// resumeCommand returns the command that continues an interrupted migration of a component, or "".
func (m ConfigMaps) resumeCommand(component Component) string {
	journal := m.Data(SystemNamespace, JournalName)
	for _, key := range slices.Sorted(maps.Keys(journal)) {
		if keyComponent, _, _ := strings.Cut(key, "."); keyComponent != string(component) {
			continue
		}

		entry := struct {
			Direction  string      `json:"direction"`
			Components []Component `json:"components"` // all components of the interrupted command
			Classes    []string    `json:"classes"`
		}{Components: []Component{component}}
		if err := json.Unmarshal([]byte(journal[key]), &entry); err == nil {
			return MigrateCommand(entry.Direction, entry.Components, entry.Classes)
		}
	}
	return ""
}

// nextCommand returns the command or instruction that advances the migration, or "" if nothing is left to switch.
func (c *checker) nextCommand(plan *migrationPlan) string {
	// Collect the components that still need a switch, and are not blocked.
	var pending []Component
	if AnyRunning(c.KubeProxies()) || plan.willSwitch(Proxy) {
		pending = append(pending, Proxy)
	}
	if c.needsDNSSwitch() {
		pending = append(pending, DNS)
	}
	if slices.ContainsFunc(c.TakeOvers(), (*TakeOver).isPending) {
		pending = append(pending, Ingress)
	}
	pending = slices.DeleteFunc(pending, func(component Component) bool {
		return slices.Contains(c.report.Blocked, component)
	})

	// An interrupted migration must be finished first.
	for _, component := range []Component{Ingress, LoadBalancer, DNS, Proxy} {
		command := c.ConfigMaps.resumeCommand(component)
		inCommand := func(blocked Component) bool { return strings.Contains(command, string(blocked)) }
		switch {
		case strings.Contains(command, "--switch") && slices.ContainsFunc(c.report.Blocked, inCommand):
			return "fix what blocks it, then run " + command
		case command != "":
			return command
		}
	}

	switch {
	case !c.isMinatoInstalled():
		return "install minato with the steps of this report"
	case len(plan.beforeSwitch) > 0:
		return "continue with the steps of this report"
	case len(pending) == 0:
		return ""
	}
	return "minato migrate cluster --switch " + JoinComponents(pending, ",")
}
