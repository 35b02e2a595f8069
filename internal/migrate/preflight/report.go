package preflight

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"

	"minato/internal/inspect/report"
	"minato/internal/model"
	"minato/internal/text/plural"
	"minato/internal/text/redact"
)

// Component is a part of the Service layer that can be migrated on its own.
type Component string

// The components. Their names match minato-agent's --components flag.
const (
	Proxy        Component = "proxy"
	DNS          Component = "dns"
	LoadBalancer Component = "loadbalancer"
	Ingress      Component = "ingress"
	// AllComponents marks a finding that concerns the whole cluster.
	AllComponents Component = "all"
)

// Level is the severity of a finding for the migration.
type Level string

// The levels, the most severe one first.
const (
	Blocks  Level = "blocks"  // traffic would fail, or the migration would be undone
	Differs Level = "differs" // the migration works, but behaviour changes
	Note    Level = "note"
)

// Report is the result of a preflight check.
type Report struct {
	Distribution    Distribution              `json:"distribution"`
	Version         string                    `json:"version"` // kubelet version of the first node
	NodeCount       int                       `json:"nodes"`
	Implementations []Implementation          `json:"programs"`
	Components      []report.ClusterComponent `json:"jobs"`
	Findings        []Finding                 `json:"findings"`
	Blocked         []Component               `json:"blocked"`
	NextCommand     string                    `json:"next,omitempty"` // the command to run now
	Steps           Steps                     `json:"steps"`
	Values          Values                    `json:"-"`
}

// Implementation is the software behind a component, such as kube-proxy or MetalLB. It may be stopped.
type Implementation struct {
	Component Component `json:"component"`
	Name      string    `json:"name"`
	Object    string    `json:"object,omitempty"`
	State     string    `json:"state"`
}

// Finding is a fact about the cluster that affects the migration.
type Finding struct {
	Level     Level     `json:"level"`
	Component Component `json:"component"`
	Class     string    `json:"class,omitempty"` // Ingress class, if the finding concerns one
	Topic     string    `json:"topic"`           // stable keyword for scripts
	Text      string    `json:"text"`
	Advice    string    `json:"advice,omitempty"`

	Code model.DNSCode `json:"code,omitempty"` // Corefile warning code, if any

	remedy remedy
}

// remedy says how a blocking finding can be resolved.
type remedy int

const (
	remedyUserAction  remedy = iota // the user must fix the cause first
	remedyReportSteps               // the steps in the report resolve it
	remedyNone                      // the component cannot be migrated
)

func (i Finding) String() string { return strings.TrimSuffix(i.Text+"; "+i.Advice, "; ") }

// checker runs the checks on one cluster and collects their findings in a report.
type checker struct {
	*Cluster
	report Report
}

// Check runs all preflight checks on a cluster and returns the report. It does no I/O.
func Check(cluster *Cluster) Report {
	c := checker{Cluster: cluster, report: Report{
		Distribution:    cluster.Distribution(),
		Version:         cluster.kubeletVersion(),
		NodeCount:       len(cluster.Nodes),
		Implementations: []Implementation{},
		Findings:        []Finding{},
		Blocked:         []Component{},
	}}

	checks := []func(*checker){
		checkKubeProxy, checkOtherProxies, checkCilium, checkNodes, checkDNS, checkCorefile, checkLoadBalancers,
		checkAddressAllocation, checkMetalLBSwitch, checkSourceRanges, checkIngress, checkTakeOvers, checkPolicies,
		checkKubeadm, checkMinato, checkKubeProxyAlert, checkCoreDNSCharts, checkDistribution, checkComponents,
	}
	for _, check := range checks {
		check(&c)
	}

	// The chart values depend on the findings so far, and the next two checks depend on the values.
	c.report.Values = chartValues(&c)
	checkAdmission(&c)
	checkFirewall(&c)
	for _, err := range c.ReadErrors {
		c.addFinding(Differs, AllComponents, "unread", "not checked: "+err.Error(),
			"run the check with an account that may read this")
	}

	r := &c.report
	components := []Component{AllComponents, Proxy, DNS, LoadBalancer, Ingress}
	slices.SortStableFunc(r.Implementations, func(a, b Implementation) int {
		return slices.Index(components, a.Component) - slices.Index(components, b.Component)
	})
	// The alphabetical order of the levels (blocks, differs, note) is also their order of severity.
	slices.SortStableFunc(r.Findings, func(a, b Finding) int { return cmp.Compare(a.Level, b.Level) })

	for _, component := range components[1:] { // skip AllComponents
		if len(r.Blockers(component)) > 0 {
			r.Blocked = append(r.Blocked, component)
		}
	}

	plan := newMigrationPlan(&c)
	r.NextCommand = c.nextCommand(plan)
	r.Steps = plan.buildSteps(&c)
	return *r
}

// addFinding adds a finding to the report, with any credentials in its text redacted.
func (c *checker) addFinding(level Level, component Component, topic, text, advice string) {
	c.report.Findings = append(c.report.Findings, Finding{
		Level:     level,
		Component: component,
		Topic:     topic,
		Text:      redact.Text(text),
		Advice:    advice,
	})
}

// addBlocker adds a finding of level Blocks and records how it can be resolved.
func (c *checker) addBlocker(r remedy, component Component, topic, text, advice string) {
	c.addFinding(Blocks, component, topic, text, advice)
	c.report.Findings[len(c.report.Findings)-1].remedy = r
}

func (c *checker) hasBlocker(component Component, r remedy) bool {
	return slices.ContainsFunc(c.report.Blockers(component), func(f Finding) bool { return f.remedy == r })
}

// addFindingFor adds a finding about the named objects, and does nothing if names is empty. The names replace the first
// %s in text.
func (c *checker) addFindingFor(names []string, level Level, component Component, topic, text, advice string) {
	if len(names) > 0 {
		c.addFinding(level, component, topic, strings.Replace(text, "%s", AbbreviateList(names), 1), advice)
	}
}

func (c *checker) addImplementation(component Component, name, object, state string) {
	c.report.Implementations = append(c.report.Implementations, Implementation{
		Component: component,
		Name:      name,
		Object:    object,
		State:     state,
	})
}

// Blockers returns the findings that block the migration of a component.
func (r Report) Blockers(component Component) []Finding {
	return slices.DeleteFunc(slices.Clone(r.Findings), func(f Finding) bool {
		return f.Level != Blocks || f.Component != component
	})
}

// WriteText writes the report in human-readable form.
func (r Report) WriteText(out io.Writer) error {
	w := tabwriter.NewWriter(out, 0, 0, 3, ' ', 0)
	fmt.Fprintf(w, "%s, %s\n\n", strings.TrimSpace(string(r.Distribution)+" "+r.Version),
		plural.Count(r.NodeCount, "node"))
	fmt.Fprintln(w, "COMPONENT\tPROGRAM\tOBJECT\tSTATE")
	for _, p := range r.Implementations {
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\n", p.Component, p.Name, cmp.Or(p.Object, "-"), p.State)
	}

	if err := errors.Join(w.Flush(), report.WriteComponents(out, r.Components)); err != nil {
		return err
	}

	fmt.Fprintln(w)
	for _, f := range r.Findings {
		fmt.Fprintf(w, "%-8s %s: %s\n", f.Level, f.Component, f.Text)
		if f.Advice != "" {
			fmt.Fprintf(w, "%-8s -> %s\n", "", f.Advice)
		}
	}

	if len(r.Blocked) == 0 {
		fmt.Fprintln(w, "\nNothing blocks the migration.")
	} else {
		fmt.Fprintf(w, "\nBlocked: %s.\n", JoinComponents(r.Blocked, ", "))
	}

	if r.NextCommand != "" {
		fmt.Fprintln(w, "Next:", r.NextCommand)
	}

	r.Steps.writeText(w)
	return w.Flush()
}

// JoinComponents joins the names of the components with separator.
func JoinComponents(components []Component, separator string) string {
	names := make([]string, len(components))
	for i, c := range components {
		names[i] = string(c)
	}
	return strings.Join(names, separator)
}

// AbbreviateList formats a list of names for a message, and truncates it if it is long.
func AbbreviateList(names []string) string { return plural.List(names, 4) }
