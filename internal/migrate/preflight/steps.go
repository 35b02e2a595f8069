package preflight

import (
	"cmp"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
	"unicode"

	appsv1 "k8s.io/api/apps/v1"
)

// Steps say what to type, from the state in which the cluster is now.
type Steps struct {
	Prepare  []Step `json:"prepare,omitempty"`
	Move     []Step `json:"move,omitempty"`
	Optional []Step `json:"optional,omitempty"`
	Rollback []Step `json:"rollback,omitempty"`
}

// Step is one thing to do. Without commands, its text says how.
type Step struct {
	NodeRole NodeRole `json:"on,omitempty"` // empty: the user's computer
	Text     string   `json:"text"`
	Commands []string `json:"commands,omitempty"` // for a POSIX shell
}

// NodeRole names the nodes on which a step runs, one after another.
type NodeRole string

// The places, in the words of k3s.
const (
	OnServers NodeRole = "server"
	OnAgents  NodeRole = "agent node"
)

func step(text string, commands ...string) Step { return Step{Text: text, Commands: commands} }

// guide has the plan of a move, to which a distribution adds its steps.
type guide struct {
	open, served        []Component // to be switched; served by minato afterwards
	blocked             []Component
	hasAgents, balances bool // after the installation

	beforeSwitch, afterSwitch, optional, beforeRevert, afterRemoval []Step
}

func (g *guide) switches(job Component) bool { return slices.Contains(g.open, job) }
func (g *guide) serves(job Component) bool   { return slices.Contains(g.served, job) }

// newGuide decides which of the proxy and DNS move, and collects the steps around that.
func newGuide(c *checker) *guide {
	values := c.report.Values
	components := values.Agent.Components
	g := &guide{hasAgents: len(components) > 0, balances: slices.Contains(components, LoadBalancer)}
	plan := func(job Component, open, served bool) {
		switch {
		case open && (c.blocked(job, byUser) || c.blocked(job, never)):
			g.blocked = append(g.blocked, job)
		case open:
			g.open, g.served = append(g.open, job), append(g.served, job)
		case served:
			g.served = append(g.served, job)
		}
	}
	if slices.Contains(components, Proxy) && !c.blocked(Proxy, never) {
		// A kube-proxy that the user has just turned off has left its rules.
		leftovers := c.installed() && c.dnsIsOpen() && c.ConfigMaps.Data(SystemNamespace, JournalName)[JournalImageKey] == ""
		plan(Proxy, AnyRunning(c.KubeProxies()) || c.hiddenKubeProxy() || leftovers, true)
	}

	if !c.blocked(DNS, never) && (!c.installed() || c.MinatoDNS() != nil) {
		plan(DNS, c.dnsIsOpen(), values.DNS.Serve || c.MinatoServesDNS())
	}

	if d := c.distro(); d.addSteps != nil {
		d.addSteps(c.Cluster, g)
	} else {
		g.addManualProxy(c, d)
	}

	g.addCoreDNSCharts(c.Cluster)
	g.addEdge(c.Cluster)
	return g
}

func (g *guide) steps(c *checker) Steps {
	var s Steps
	if len(g.blocked) > 0 {
		s.Move = append(s.Move, step("These steps do not switch "+JoinComponents(g.blocked, " and ")+
			". Fix what blocks that, and run this check again."))
	}

	s.Move = slices.Concat(s.Move, installSteps(c), g.beforeSwitch)
	if len(g.open) > 0 {
		s.Move = append(s.Move, step("Switch over. The command verifies each change, and rolls back one that fails.",
			MigrateCommand("switch", g.open, nil)))
	}

	s.Move = append(s.Move, g.afterSwitch...)
	if len(s.Move) > 0 {
		s.Move = append(s.Move, step("Check the result.", "minato verify",
			`minato doctor --context "$(kubectl config current-context)"`))
	}

	s.Optional, s.Rollback = g.optional, slices.Concat(g.beforeRevert, g.removal(c), g.afterRemoval)
	return s
}

func installSteps(c *checker) (all []Step) {
	values := c.report.Values
	hasAgents := len(values.Agent.Components) > 0
	if c.installed() {
		if missing := c.missingSettings(values.Agent.Config); len(missing) > 0 {
			all = append(all, step("Upgrade the chart with these values below agent.config: "+missing.String()+"."))
		}
		return all
	}

	if values.Image.Repository == "" {
		all = append(all, step("Push the image to a registry as in docs/start/programs.md, and run this check again with "+
			"--image NAME:TAG. You need no registry only where each node can import the image."))
	}

	if hasAgents && c.AdmissionErr != nil {
		all = append(all, step("Create the namespace, and let Pod Security admit the agents there.",
			"kubectl get namespace "+InstallNamespace+" 2>/dev/null || kubectl create namespace "+InstallNamespace,
			labelCommand(InstallNamespace)+" pod-security.kubernetes.io/warn=privileged"))
	}

	install := step("Install minato, from a checkout. A release has the chart as minato-chart.tgz.",
		"helm install minato deploy/chart -n "+InstallNamespace+" --create-namespace -f - <<'END'\n"+values.String()+"END")
	await := func(namespace, workloads string) {
		install.Commands = append(install.Commands, "kubectl -n "+namespace+" rollout status --timeout 5m "+workloads)
	}
	if len(where(c.Nodes, IsNodeReady)) == 0 {
		return append(all, install, step("Install the CNI plugin, and wait until all nodes and pods are Ready."))
	}

	await(InstallNamespace, "deployments,daemonsets")
	if values.DNS.Serve {
		await(SystemNamespace, "deployment/"+DNSName)
	}
	return append(all, install)
}

// addManualProxy adds the steps for a kube-proxy that only the distribution can stop and start.
func (g *guide) addManualProxy(c *checker, d distro) {
	if g.switches(Proxy) && d.stopProxy != "" {
		g.beforeSwitch = append(g.beforeSwitch, step("Turn off kube-proxy: "+d.stopProxy+"."))
	}
	if g.serves(Proxy) && (d.stopProxy != "" || len(c.KubeProxies()) == 0) {
		g.beforeRevert = append(g.beforeRevert, step("Turn on kube-proxy: "+c.KubeProxyStartHint()+"."))
	}
	if g.serves(DNS) && len(c.CoreDNS()) == 0 {
		g.beforeRevert = append(g.beforeRevert, step("Install CoreDNS with the tool that created the cluster."))
	}
}

func (g *guide) addCoreDNSCharts(c *Cluster) {
	for _, h := range c.CoreDNSCharts() {
		if g.switches(DNS) {
			g.beforeSwitch = append(g.beforeSwitch, step("Prepare CoreDNS's Helm release: "+h.beforeSwitch()+"."))
			g.afterSwitch = append(g.afterSwitch, step("To make the switch last, "+h.PostSwitchAdvice()+"."))
		}
		if g.switches(DNS) && c.HealthCheckCountsPods() {
			g.afterSwitch = append(g.afterSwitch, step("Each upgrade of that release makes the distribution's health check "+
				"wait for CoreDNS again. Repeat the switch then, or remove the chart as this check shows after the switch.",
				MigrateCommand("switch", []Component{DNS}, nil)))
		}
		if g.serves(DNS) {
			g.beforeRevert = append(g.beforeRevert, step("Upgrade the Helm release "+h.release()+
				" with its former replicaCount, and keep its service.selector."))
		}
	}
}

// addEdge adds the moves from MetalLB and ingress-nginx.
func (g *guide) addEdge(c *Cluster) {
	if g.balances && AnyRunning(c.speakers()) {
		g.optional = append(g.optional, step("Replace MetalLB; see docs/migrate/metallb.md.",
			MigrateCommand("switch", []Component{LoadBalancer}, nil)))
	}
	switch takeOvers := c.TakeOvers(); {
	case slices.ContainsFunc(takeOvers, (*TakeOver).pending):
		g.optional = append(g.optional, step("Move the address of ingress-nginx to minato.",
			MigrateCommand("switch", []Component{Ingress}, nil)))
	case len(takeOvers) == 0 && len(c.controllers()) > 0:
		g.optional = append(g.optional, step("Check the Ingresses of ingress-nginx, and get the values that replace it; "+
			"see docs/migrate/ingress-nginx.md.", "minato migrate ingress"))
	}
}

// removal reverts the proxy even without a switch, because that removes the agents' rules.
func (g *guide) removal(c *checker) (all []Step) {
	jobs := slices.Clone(g.served)
	if slices.Contains(c.report.Values.Agent.Components, Proxy) && !g.serves(Proxy) {
		jobs = slices.Insert(jobs, 0, Proxy)
	}
	if g.balances && slices.ContainsFunc(c.speakers(), IsStopped) {
		jobs = append(jobs, LoadBalancer)
	}
	if slices.ContainsFunc(c.TakeOvers(), (*TakeOver).SwitchStarted) {
		jobs = append(jobs, Ingress)
	}
	if len(jobs) > 0 {
		all = append(all, step("Switch back. After an optional switch, run this check again to get the full command.",
			MigrateCommand("revert", jobs, nil)))
	}

	const text = "Uninstall minato. The LoadBalancer IPs, Ingresses and Gateways that it serves stop working."
	if !c.installed() {
		return append(all, step(text, "helm uninstall minato -n "+InstallNamespace))
	}

	marks := cmp.Or(append(ownDeployments(c.Cluster), new(appsv1.Deployment))...).Annotations
	if release := marks["meta.helm.sh/release-name"]; release != "" {
		return append(all, step(text, "helm uninstall "+shellWord(release)+" -n "+
			shellWord(marks["meta.helm.sh/release-namespace"])))
	}
	return append(all, step(text+" Use the tool that has installed it."))
}

// SetInvocation makes the steps reach the cluster and the program that the check has used. kubeconfig and context may
// be empty; plugin says that it ran as a plugin of kubectl.
func (s *Steps) SetInvocation(kubeconfig, context string, plugin bool) {
	var commands []string
	if kubeconfig != "" {
		commands = append(commands, "export KUBECONFIG="+shellWord(kubeconfig))
	}
	if context != "" {
		commands = append(commands, "kubectl config use-context "+shellWord(context))
	}
	if plugin {
		commands = append(commands, `minato() { kubectl minato "$@"; }`)
	}
	if len(commands) > 0 {
		s.Prepare = []Step{step("Set up your shell for this cluster.", commands...)}
	}
}

var plainWord = regexp.MustCompile(`^[\w./-]+$`)

// shellWord quotes a text from the cluster, which users paste into a shell.
func shellWord(text string) string {
	if plainWord.MatchString(text) {
		return text
	}
	return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'"
}

// writeText prints the texts as comments, and the commands without indentation, which would break a here-document.
func (s Steps) writeText(w io.Writer) {
	write := func(title string, steps []Step) {
		if len(steps) > 0 {
			fmt.Fprintf(w, "\n## %s\n", title)
		}

		for i, step := range steps {
			text := strings.ReplaceAll(step.Text, "`", `"`) // by default, zsh would run what is between them
			if step.NodeRole != "" {
				text = "On each " + string(step.NodeRole) + ", one at a time: " + text
			}
			line := fmt.Sprintf("\n# %d.", i+1)
			for word := range strings.FieldsFuncSeq(text, func(r rune) bool { return r == ' ' || !unicode.IsPrint(r) }) {
				if len(line)+len(word) >= 100 {
					fmt.Fprintln(w, line)
					line = "#   "
				}
				line += " " + word
			}
			fmt.Fprintln(w, strings.Join(append([]string{line}, step.Commands...), "\n"))
		}
	}

	write("Before any other step", s.Prepare)
	write("Steps. Run one at a time, and stop if one fails. In zsh, first run: setopt interactivecomments", s.Move)
	write("Optional steps", s.Optional)
	write("To roll back", s.Rollback)
}
