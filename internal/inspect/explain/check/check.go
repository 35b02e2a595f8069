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

// checker collects the findings.
type checker struct {
	*cause.Cluster
	report              Report
	noBackendReasons    map[model.ServiceName]string // why a Service has no backend at all
	reported            map[facts.ThirdPartyProblem]bool
	listedUnchecked     map[string]bool // the lines of report.NotChecked
	hasProxyByNamespace map[string]bool // whether a namespace has the Service of an Ingress controller

	policies *policy.Evaluator // nil if pods are not known
}

// Run looks at every Service, Ingress, Gateway and route of a namespace; "" stands for all. It has no client in mind,
// and the work for each object does not grow with the number of the others.
func Run(w explain.World, namespace string) Report {
	c := &checker{
		Cluster:             cause.New(w),
		report:              Report{Namespace: namespace, Findings: []Entry{}},
		noBackendReasons:    map[model.ServiceName]string{},
		listedUnchecked:     map[string]bool{},
		hasProxyByNamespace: map[string]bool{},
		reported:            map[facts.ThirdPartyProblem]bool{},
	}

	c.Brief = true
	if c.Pods != nil {
		c.policies = policy.NewEvaluator(c.Cluster)
		c.checkNetworkPolicies(namespace)
		c.checkThirdPartyPolicies(namespace)
	}

	c.skipCopiedAnnotations()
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
	if _, canReadSockets := c.Nodes.CanReadSockets(); !canReadSockets && c.report.Services > 0 {
		c.addUnchecked("whether programs listen at the ports that pods declare")
	}
	if !w.FromManifests && namespace != "" && !w.Snapshot.HasNamespace(namespace) && w.VisibleNamespaces == nil {
		c.report.Errors = append(c.report.Errors, fmt.Sprintf("there is no namespace %q", namespace))
	}

	slices.SortStableFunc(c.report.Findings, func(a, b Entry) int { return cmp.Compare(c.sortRank(a), c.sortRank(b)) })
	return c.report
}

// addFinding adds a finding. The pointer is valid until the next one is added.
func (c *checker) addFinding(code model.Code, severity Severity, kind string, name model.ObjectName, field, reason string,
	advice ...string) *Entry {
	all := &c.report.Findings
	if severity == Note {
		all = &c.report.Notes
	}

	*all = append(*all, Entry{
		Code:      code,
		Severity:  severity,
		Kind:      kind,
		Namespace: name.Namespace,
		Name:      name.Name,
		Field:     field,
		Reason:    model.FormatText("%s", redact.Text(reason)),
		Advice:    redact.Texts(advice),
	})
	if kind == "Service" {
		(*all)[len(*all)-1].Cause = explain.ServiceRef(name)
	}
	return &(*all)[len(*all)-1]
}

func (c *checker) addUnchecked(texts ...string) {
	for _, text := range redact.Texts(texts) {
		if !c.listedUnchecked[text] {
			c.listedUnchecked[text], c.report.NotChecked = true, append(c.report.NotChecked, text)
		}
	}
}

// sortRank orders findings by severity, and then by the number of clients that they are likely to affect.
func (c *checker) sortRank(f Entry) (rank int) {
	switch s := c.Snapshot.Service(model.ServiceName{Namespace: f.Namespace, Name: f.Name}); {
	case f.Kind != "Service" || s == nil:
		rank = 2
	case s.Name == c.DNSService:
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
