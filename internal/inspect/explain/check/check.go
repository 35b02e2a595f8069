// Package check lists the broken Services, Ingresses, Gateways and routes, for `minato explain --all`.
package check

import (
	"cmp"
	"fmt"
	"slices"

	"minato/internal/gather/facts"
	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/cause"
	"minato/internal/inspect/explain/policy"
	"minato/internal/model"
	"minato/internal/text/redact"
)

// checker holds the state of one Run, and collects its findings.
type checker struct {
	*cause.Cluster
	report                   Report
	noBackendReasons         map[model.ServiceName]string // why a Service has no backend at all
	reportedProblems         map[facts.ThirdPartyProblem]bool
	uncheckedLines           map[string]bool // the lines already in report.NotChecked
	namespacesWithController map[string]bool // caches part of controllerMayRunIn

	policies *policy.Evaluator // nil if the pods cannot be read
}

// Run checks every Service, Ingress, Gateway and route in a namespace, or in all namespaces if it is "". The checks
// assume no particular client. The cost per object does not grow with the number of objects.
func Run(w explain.World, namespace string) Report {
	c := &checker{
		Cluster:                  cause.New(w),
		report:                   Report{Namespace: namespace, Findings: []Entry{}},
		noBackendReasons:         map[model.ServiceName]string{},
		uncheckedLines:           map[string]bool{},
		namespacesWithController: map[string]bool{},
		reportedProblems:         map[facts.ThirdPartyProblem]bool{},
	}

	// BulkMode skips the diagnoses that need an API request or a search for each checked object.
	c.BulkMode = true
	if c.Pods != nil {
		c.policies = policy.NewEvaluator(c.Cluster)
		c.checkNetworkPolicies(namespace)
		c.checkThirdPartyPolicies(namespace)
	}

	c.suppressInheritedAnnotationErrors()
	services := w.Snapshot.Services()
	svcCheck := newServiceCheck(c)
	if namespace != "" {
		services = w.Snapshot.ServicesInNamespace(namespace)
	}

	for s := range services {
		c.report.Services++
		svcCheck.checkService(s)
	}

	for i := range w.Snapshot.Ingresses() {
		if namespace == "" || i.Name.Namespace == namespace {
			c.report.Ingresses++
			ingressCheck{c}.checkIngress(i)
		}
	}

	gatewayCheck{c}.checkGatewayAPI(namespace)
	c.checkTraefikRoutes(namespace)
	c.checkMonitors()

	if _, canReadSockets := c.Nodes.CanReadSockets(); !canReadSockets && c.report.Services > 0 {
		c.addUnchecked("whether programs listen at the ports that pods declare")
	}
	// An account that sees only some namespaces cannot tell whether the requested namespace exists.
	namespaceMissing := !w.FromManifests && namespace != "" && !w.Snapshot.HasNamespace(namespace)
	if namespaceMissing && w.VisibleNamespaces == nil {
		c.report.Errors = append(c.report.Errors, fmt.Sprintf("there is no namespace %q", namespace))
	}

	slices.SortStableFunc(c.report.Findings, func(a, b Entry) int { return cmp.Compare(c.sortRank(a), c.sortRank(b)) })
	return c.report
}

// addFinding adds a finding to the report and returns it. The pointer is valid only until the next finding is added.
func (c *checker) addFinding(code model.Code, severity Severity, kind string, name model.ObjectName,
	field, reason string,
	advice ...string) *Entry {
	entry := Entry{
		Code:      code,
		Severity:  severity,
		Kind:      kind,
		Namespace: name.Namespace,
		Name:      name.Name,
		Field:     field,
		Reason:    model.FormatText("%s", redact.Text(reason)),
		Advice:    redact.Texts(advice),
	}
	if kind == "Service" {
		entry.Cause = explain.ServiceRef(name)
	}

	list := &c.report.Findings
	if severity == Note {
		list = &c.report.Notes
	}
	*list = append(*list, entry)
	return &(*list)[len(*list)-1]
}

func (f *Entry) setRootCause(cause model.Finding) {
	cause.Text = redact.Text(cause.Text)
	cause.Fix = redact.Text(cause.Fix)
	f.RootCause = cause
}

// addUnchecked records things that could not be checked, without duplicates.
func (c *checker) addUnchecked(texts ...string) {
	for _, text := range redact.Texts(texts) {
		if !c.uncheckedLines[text] {
			c.uncheckedLines[text] = true
			c.report.NotChecked = append(c.report.NotChecked, text)
		}
	}
}

// sortRank returns the sort key of a finding, lowest first. Broken findings come before all others. Next, it orders by
// how many clients are likely to be affected: DNS, exposed Services, other kinds of objects, internal Services.
func (c *checker) sortRank(f Entry) (rank int) {
	switch s := c.Snapshot.Service(model.ServiceName{Namespace: f.Namespace, Name: f.Name}); {
	case f.Kind != "Service" || s == nil:
		rank = 2
	case s.Name == c.DNSService:
		rank = 0
	case s.Type == model.TypeLoadBalancer || s.Type == model.TypeNodePort:
		rank = 1
	default:
		rank = 3
	}
	if f.Severity != Broken {
		rank += 4
	}
	return rank
}
