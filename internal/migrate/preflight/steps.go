package preflight

import (
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
	"unicode"

	"minato/internal/sys/version"
)

// Steps holds the instructions for migrating the cluster from its current state, and for rolling back.
type Steps struct {
	Prepare  []Step `json:"prepare,omitempty"`
	Migrate  []Step `json:"move,omitempty"`
	Optional []Step `json:"optional,omitempty"`
	Rollback []Step `json:"rollback,omitempty"`
}

// Step is one instruction for the user. If it has no commands, Text describes what to do by hand.
type Step struct {
	NodeRole NodeRole `json:"on,omitempty"` // empty means the user's own machine
	Text     string   `json:"text"`
	Commands []string `json:"commands,omitempty"` // for a POSIX shell
}

// NodeRole says on which kind of node the user must run a step.
type NodeRole string

// The node roles, named as in k3s.
const (
	OnServers NodeRole = "server"
	OnAgents  NodeRole = "agent node"
)

func newStep(text string, commands ...string) Step {
	return Step{Text: text, Commands: commands}
}

// migrationPlan records which components will be migrated, and collects the steps that distributions and Helm charts
// add around the switch and the rollback.
type migrationPlan struct {
	toSwitch []Component // components that the printed steps switch to minato
	served   []Component // components that minato serves after these steps
	blocked  []Component // components whose switch needs a fix that the steps do not include

	hasAgents           bool // the installation includes agents
	servesLoadBalancers bool // the agents include the loadbalancer component

	beforeSwitch   []Step
	afterSwitch    []Step
	optionalSteps  []Step
	beforeRevert   []Step
	afterUninstall []Step
}

func (p *migrationPlan) willSwitch(component Component) bool {
	return slices.Contains(p.toSwitch, component)
}

func (p *migrationPlan) willServe(component Component) bool {
	return slices.Contains(p.served, component)
}

// newMigrationPlan decides whether the proxy and DNS will be switched, and collects the steps around the switch.
func newMigrationPlan(c *checker) *migrationPlan {
	values := c.report.Values
	components := values.Agent.Components
	plan := &migrationPlan{hasAgents: len(components) > 0, servesLoadBalancers: slices.Contains(components, LoadBalancer)}

	// classify adds a component to the plan's lists. served is true if minato serves it even without a switch.
	classify := func(component Component, needsSwitch, served bool) {
		switch {
		case needsSwitch && (c.hasBlocker(component, remedyUserAction) || c.hasBlocker(component, remedyNone)):
			plan.blocked = append(plan.blocked, component)
		case needsSwitch:
			plan.toSwitch = append(plan.toSwitch, component)
			plan.served = append(plan.served, component)
		case served:
			plan.served = append(plan.served, component)
		}
	}

	if slices.Contains(components, Proxy) && !c.hasBlocker(Proxy, remedyNone) {
		// Even a disabled kube-proxy needs a switch, to remove its leftover rules. The journal holds an image name once the
		// proxy has been switched.
		proxySwitched := c.ConfigMaps.Data(SystemNamespace, JournalName)[JournalImageKey] != ""
		hasLeftoverRules := c.isMinatoInstalled() && c.needsDNSSwitch() && !proxySwitched
		needsSwitch := AnyRunning(c.KubeProxies()) || c.hasKubeProxyWithoutDaemonSet() || hasLeftoverRules
		const served = true
		classify(Proxy, needsSwitch, served)
	}

	// Plan DNS unless it cannot be migrated, or minato was installed without its DNS pods.
	if !c.hasBlocker(DNS, remedyNone) && (!c.isMinatoInstalled() || c.MinatoDNS() != nil) {
		classify(DNS, c.needsDNSSwitch(), values.DNS.Serve || c.MinatoServesDNS())
	}

	if d := c.detectDistro(); d.addSteps != nil {
		d.addSteps(c.Cluster, plan)
	} else {
		plan.addManualProxySteps(c, d)
	}

	plan.addCoreDNSChartSteps(c.Cluster)
	plan.addMetalLBAndNginxSteps(c.Cluster)
	return plan
}

// buildSteps puts the plan's steps in order, around the installation, the switch and the rollback.
func (p *migrationPlan) buildSteps(c *checker) Steps {
	var steps Steps
	if len(p.blocked) > 0 {
		steps.Migrate = append(steps.Migrate, newStep("These steps do not switch "+JoinComponents(p.blocked, " and ")+
			". Fix what blocks that, and run this check again."))
	}

	steps.Migrate = slices.Concat(steps.Migrate, installSteps(c), p.beforeSwitch)
	if len(p.toSwitch) > 0 {
		steps.Migrate = append(steps.Migrate,
			newStep("Switch over. The command verifies each change, and rolls back one that fails.",
				MigrateCommand("switch", p.toSwitch, nil)))
	}

	steps.Migrate = append(steps.Migrate, p.afterSwitch...)
	if len(steps.Migrate) > 0 {
		steps.Migrate = append(steps.Migrate, newStep("Check the result.", "minato verify",
			`minato doctor --context "$(kubectl config current-context)"`))
	}

	steps.Optional = p.optionalSteps
	steps.Rollback = slices.Concat(p.beforeRevert, p.rollbackSteps(c), p.afterUninstall)
	return steps
}

// installSteps returns the steps that install minato. If it is already installed, they only add missing agent settings.
func installSteps(c *checker) (steps []Step) {
	values := c.report.Values
	hasAgents := len(values.Agent.Components) > 0
	if c.isMinatoInstalled() {
		if missing := c.missingSettings(values.Agent.Config); len(missing) > 0 {
			steps = append(steps, newStep("Upgrade the chart with these values below agent.config: "+missing.String()+"."))
		}
		return steps
	}

	if values.Image.Repository == "" {
		steps = append(steps,
			newStep("Push the image to a registry as in docs/start/programs.md, and run this check again with "+
				"--image NAME:TAG. You need no registry only where each node can import the image."))
	}

	if hasAgents && c.AdmissionErr != nil {
		steps = append(steps, newStep("Create the namespace, and let Pod Security admit the agents there.",
			"kubectl get namespace "+InstallNamespace+" 2>/dev/null || kubectl create namespace "+InstallNamespace,
			labelPrivilegedCommand(InstallNamespace)+" pod-security.kubernetes.io/warn=privileged"))
	}

	text, chart := "Install minato, from a checkout. A release has the chart as minato-chart.tgz.", "deploy/chart"
	if version.IsRelease() {
		text, chart = "Install minato, from the directory with the release's files.", "./minato-chart.tgz"
	}
	install := newStep(text,
		"helm install minato "+chart+" -n "+InstallNamespace+" --create-namespace -f - <<'END'\n"+values.String()+"END")
	addRolloutWait := func(namespace, workloads string) {
		install.Commands = append(install.Commands, "kubectl -n "+namespace+" rollout status --timeout 5m "+workloads)
	}
	// Without a Ready node the CNI plugin is still missing, so waiting for the rollout would time out.
	if len(filterItems(c.Nodes, IsNodeReady)) == 0 {
		return append(steps, install, newStep("Install the CNI plugin, and wait until all nodes and pods are Ready."))
	}

	addRolloutWait(InstallNamespace, "deployments,daemonsets")
	if values.DNS.Serve {
		addRolloutWait(SystemNamespace, "deployment/"+DNSWorkloadName)
	}
	return append(steps, install)
}

// addManualProxySteps adds the steps in which the user turns kube-proxy off or on through the distribution. If CoreDNS
// is missing, it also adds a step that installs CoreDNS before a revert.
func (p *migrationPlan) addManualProxySteps(c *checker, d distro) {
	if p.willSwitch(Proxy) && d.stopProxyHint != "" {
		p.beforeSwitch = append(p.beforeSwitch, newStep("Turn off kube-proxy: "+d.stopProxyHint+"."))
	}
	if p.willServe(Proxy) && (d.stopProxyHint != "" || len(c.KubeProxies()) == 0) {
		p.beforeRevert = append(p.beforeRevert, newStep("Turn on kube-proxy: "+c.KubeProxyStartHint()+"."))
	}
	if p.willServe(DNS) && len(c.CoreDNS()) == 0 {
		p.beforeRevert = append(p.beforeRevert, newStep("Install CoreDNS with the tool that created the cluster."))
	}
}

func (p *migrationPlan) addCoreDNSChartSteps(c *Cluster) {
	for _, chart := range c.CoreDNSCharts() {
		if p.willSwitch(DNS) {
			p.beforeSwitch = append(p.beforeSwitch, newStep("Prepare CoreDNS's Helm release: "+chart.preSwitchAdvice()+"."))
			p.afterSwitch = append(p.afterSwitch, newStep("To make the switch last, "+chart.PostSwitchAdvice()+"."))
		}
		if p.willSwitch(DNS) && c.HealthCheckCountsPods() {
			p.afterSwitch = append(p.afterSwitch, newStep("Each upgrade of that release makes the distribution's health check "+
				"wait for CoreDNS again. Repeat the switch then, or remove the chart as this check shows after the switch.",
				MigrateCommand("switch", []Component{DNS}, nil)))
		}
		if p.willServe(DNS) {
			p.beforeRevert = append(p.beforeRevert, newStep("Upgrade the Helm release "+chart.releaseName()+
				" with its former replicaCount, and keep its service.selector."))
		}
	}
}

// addMetalLBAndNginxSteps adds the optional steps that replace MetalLB and ingress-nginx.
func (p *migrationPlan) addMetalLBAndNginxSteps(c *Cluster) {
	if p.servesLoadBalancers && AnyRunning(c.metalLBSpeakers()) {
		p.optionalSteps = append(p.optionalSteps, newStep("Replace MetalLB; see docs/migrate/metallb.md.",
			MigrateCommand("switch", []Component{LoadBalancer}, nil)))
	}

	takeOvers := c.TakeOvers()
	switch {
	case slices.ContainsFunc(takeOvers, (*TakeOver).isPending):
		p.optionalSteps = append(p.optionalSteps, newStep("Move the address of ingress-nginx to minato.",
			MigrateCommand("switch", []Component{Ingress}, nil)))
	case len(takeOvers) == 0 && len(c.nginxControllers()) > 0:
		p.optionalSteps = append(p.optionalSteps,
			newStep("Check the Ingresses of ingress-nginx, and get the values that replace it; "+
				"see docs/migrate/ingress-nginx.md.", "minato migrate ingress"))
	}
}

// rollbackSteps returns the steps that revert the switch and uninstall minato. The proxy is reverted even if it was
// never switched, because the revert removes the agents' rules.
func (p *migrationPlan) rollbackSteps(c *checker) (steps []Step) {
	components := slices.Clone(p.served)
	if slices.Contains(c.report.Values.Agent.Components, Proxy) && !p.willServe(Proxy) {
		components = slices.Insert(components, 0, Proxy)
	}
	if p.servesLoadBalancers && slices.ContainsFunc(c.metalLBSpeakers(), IsStopped) {
		components = append(components, LoadBalancer)
	}
	if slices.ContainsFunc(c.TakeOvers(), (*TakeOver).SwitchStarted) {
		components = append(components, Ingress)
	}
	if len(components) > 0 {
		steps = append(steps, newStep("Switch back. After an optional switch, run this check again to get the full command.",
			MigrateCommand("revert", components, nil)))
	}

	const text = "Uninstall minato. The LoadBalancer IPs, Ingresses and Gateways that it serves stop working."
	if !c.isMinatoInstalled() {
		return append(steps, newStep(text, "helm uninstall minato -n "+InstallNamespace))
	}

	// Helm records the name and the namespace of the release in annotations on each workload.
	var annotations map[string]string
	if deployments := minatoDeployments(c.Cluster); len(deployments) > 0 {
		annotations = deployments[0].Annotations
	}
	if release := annotations["meta.helm.sh/release-name"]; release != "" {
		return append(steps, newStep(text, "helm uninstall "+shellQuote(release)+" -n "+
			shellQuote(annotations["meta.helm.sh/release-namespace"])))
	}
	return append(steps, newStep(text+" Use the tool that has installed it."))
}

// AddShellSetup adds a first step that sets the user's kubeconfig and context, if they are not empty. If minato ran as
// a kubectl plugin, the step also defines `minato` as a shell function.
func (s *Steps) AddShellSetup(kubeconfig, context string, plugin bool) {
	var commands []string
	if kubeconfig != "" {
		commands = append(commands, "export KUBECONFIG="+shellQuote(kubeconfig))
	}
	if context != "" {
		commands = append(commands, "kubectl config use-context "+shellQuote(context))
	}
	if plugin {
		commands = append(commands, `minato() { kubectl minato "$@"; }`)
	}
	if len(commands) > 0 {
		s.Prepare = []Step{newStep("Set up your shell for this cluster.", commands...)}
	}
}

var shellSafePattern = regexp.MustCompile(`^[\w./-]+$`)

// shellQuote quotes text for a POSIX shell, if needed. Users paste the steps into a shell, and the text may come from
// the cluster.
func shellQuote(text string) string {
	if shellSafePattern.MatchString(text) {
		return text
	}
	return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'"
}

// writeText prints the steps as a shell script with a heading for each section.
func (s Steps) writeText(w io.Writer) {
	writeSection(w, "Before any other step", s.Prepare)
	writeSection(w, "Steps. Run one at a time, and stop if one fails. In zsh, first run: setopt interactivecomments",
		s.Migrate)
	writeSection(w, "Optional steps", s.Optional)
	writeSection(w, "To roll back", s.Rollback)
}

// writeSection prints each step's text as a wrapped shell comment, followed by its commands. The commands are not
// indented, because that would break here-documents.
func writeSection(w io.Writer, title string, steps []Step) {
	const maxLineWidth = 100
	isSeparator := func(r rune) bool { return r == ' ' || !unicode.IsPrint(r) }

	if len(steps) > 0 {
		fmt.Fprintf(w, "\n## %s\n", title)
	}

	for i, step := range steps {
		text := strings.ReplaceAll(step.Text, "`", `"`) // by default, interactive zsh runs backticks even in comments
		if step.NodeRole != "" {
			text = "On each " + string(step.NodeRole) + ", one at a time: " + text
		}

		line := fmt.Sprintf("\n# %d.", i+1)
		for word := range strings.FieldsFuncSeq(text, isSeparator) {
			if len(line)+len(word) >= maxLineWidth {
				fmt.Fprintln(w, line)
				line = "#   "
			}
			line += " " + word
		}
		fmt.Fprintln(w, strings.Join(append([]string{line}, step.Commands...), "\n"))
	}
}
