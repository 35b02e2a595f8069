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

// Component is a job of the Service layer.
type Component string

// The components, with the names of minato-agent's flag.
const (
	Proxy        Component = "proxy"
	DNS          Component = "dns"
	LoadBalancer Component = "loadbalancer"
	Ingress      Component = "ingress"
	// AllComponents stands in findings about the whole cluster.
	AllComponents Component = "all"
)

// Level says what a finding means for the move.
type Level string

// The levels, the most severe one first.
const (
	Blocks  Level = "blocks"  // traffic would fail, or the move would not last
	Differs Level = "differs" // the move works, and something is different afterwards
	Note    Level = "note"
)

// Report is the result of a survey.
type Report struct {
	Distribution Distribution              `json:"distribution"`
	Version      string                    `json:"version"` // of the first kubelet
	Nodes        int                       `json:"nodes"`
	Programs     []Implementation          `json:"programs"`
	Components   []report.ClusterComponent `json:"jobs"`
	Findings     []Item                    `json:"findings"`
	Blocked      []Component               `json:"blocked"`
	NextCommand  string                    `json:"next,omitempty"` // the command to run now
	Steps        Steps                     `json:"steps"`
	Values       Values                    `json:"-"`
}

// Implementation is something that does a job in the cluster, or was stopped.
type Implementation struct {
	Component Component `json:"component"`
	Name      string    `json:"name"`
	Object    string    `json:"object,omitempty"`
	State     string    `json:"state"`
}

// Item is a fact that matters for the move.
type Item struct {
	Level     Level     `json:"level"`
	Component Component `json:"component"`
	Class     string    `json:"class,omitempty"` // of Ingresses, if the finding is about one
	Topic     string    `json:"topic"`           // a fixed word, for scripts
	Text      string    `json:"text"`
	Advice    string    `json:"advice,omitempty"`

	Code model.DNSCode `json:"code,omitempty"` // of a harmless finding about the Corefile

	remedy remedy
}

// remedy says how a finding that blocks goes away.
type remedy int

const (
	remedyUserAction remedy = iota
	remedySteps             // of the report
	remedyNone              // the component stays with its program
)

func (f Item) String() string { return strings.TrimSuffix(f.Text+"; "+f.Advice, "; ") }

// checker collects the report of one cluster.
type checker struct {
	*Cluster
	report Report
}

// Check returns the report about a cluster. It does no I/O.
func Check(cluster *Cluster) Report {
	c := checker{cluster, Report{
		Distribution: cluster.Distribution(),
		Version:      cluster.kubeletVersion(),
		Nodes:        len(cluster.Nodes),
		Programs:     []Implementation{},
		Findings:     []Item{},
		Blocked:      []Component{},
	}}

	for _, check := range []func(checker *checker){
		checkKubeProxy, checkOtherProxies, checkCilium, checkNodes, checkDNS, checkCorefile, checkLoadBalancers,
		checkAllocation, checkMetalLBSwitch, checkIngress, checkTakeOvers, checkPolicies, checkKubeadm, checkMinato,
		checkKubeProxyAlert, checkCoreDNSCharts, checkDistribution, checkComponents,
	} {
		check(&c)
	}

	c.report.Values = chartValues(&c)
	checkAdmission(&c)
	checkFirewall(&c)
	for _, err := range c.ReadErrors {
		c.addFinding(Differs, AllComponents, "unread", "not checked: "+err.Error(),
			"run the check with an account that may read this")
	}

	r := &c.report
	components := []Component{AllComponents, Proxy, DNS, LoadBalancer, Ingress}
	slices.SortStableFunc(r.Programs, func(a, b Implementation) int {
		return slices.Index(components, a.Component) - slices.Index(components, b.Component)
	})

	slices.SortStableFunc(r.Findings, func(a, b Item) int { return cmp.Compare(a.Level, b.Level) })
	for _, component := range components[1:] {
		if len(r.Blockers(component)) > 0 {
			r.Blocked = append(r.Blocked, component)
		}
	}

	plan := newMigrationPlan(&c)
	r.NextCommand, r.Steps = c.nextCommand(plan), plan.buildSteps(&c)
	return *r
}

func (c *checker) addFinding(level Level, component Component, topic, text, advice string) {
	c.report.Findings = append(c.report.Findings,
		Item{Level: level, Component: component, Topic: topic, Text: redact.Text(text), Advice: advice})
}

// addBlocker adds a finding that blocks, with its remedy.
func (c *checker) addBlocker(r remedy, component Component, topic, text, advice string) {
	c.addFinding(Blocks, component, topic, text, advice)
	c.report.Findings[len(c.report.Findings)-1].remedy = r
}

func (c *checker) hasBlocker(component Component, r remedy) bool {
	return slices.ContainsFunc(c.report.Blockers(component), func(f Item) bool { return f.remedy == r })
}

// addFindingFor adds a finding about some objects, unless there are none. Their names take the place of %s in the text.
func (c *checker) addFindingFor(names []string, level Level, component Component, topic, text, advice string) {
	if len(names) > 0 {
		c.addFinding(level, component, topic, strings.Replace(text, "%s", AbbreviateList(names), 1), advice)
	}
}

func (c *checker) addImplementation(component Component, name, object, state string) {
	c.report.Programs = append(c.report.Programs, Implementation{component, name, object, state})
}

// Blockers returns the findings that block the move of a component.
func (r Report) Blockers(component Component) []Item {
	return slices.DeleteFunc(slices.Clone(r.Findings), func(f Item) bool {
		return f.Level != Blocks || f.Component != component
	})
}

// WriteText prints the report for people.
func (r Report) WriteText(out io.Writer) error {
	w := tabwriter.NewWriter(out, 0, 0, 3, ' ', 0)
	fmt.Fprintf(w, "%s, %s\n\n", strings.TrimSpace(string(r.Distribution)+" "+r.Version), plural.Count(r.Nodes, "node"))
	fmt.Fprintln(w, "COMPONENT\tPROGRAM\tOBJECT\tSTATE")
	for _, p := range r.Programs {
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

// JoinComponents writes components with a separator between them.
func JoinComponents(components []Component, separator string) string {
	names := make([]string, len(components))
	for i, c := range components {
		names[i] = string(c)
	}
	return strings.Join(names, separator)
}

// AbbreviateList writes the first names of a list that can be long.
func AbbreviateList(names []string) string { return plural.List(names, 4) }
