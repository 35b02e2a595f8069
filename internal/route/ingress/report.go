package ingress

import (
	"fmt"
	"slices"

	"minato/internal/model"
	"minato/internal/route/table"
)

// Report is what the owner of an Ingress needs to know about its rules. Its lists may have duplicates.
type Report struct {
	Findings model.Findings
	Pools    []table.PoolName // that it needs; they can have problems of their own
}

// Report returns the report for an Ingress, which may be nil.
func (c *Compiled) Report(i *model.Ingress) Report {
	if i == nil {
		return Report{}
	}
	out := Report{Findings: slices.Clone(i.Findings)}
	if i.Served && i.Protection.Wanted() {
		out.Findings.Add(model.Closed.Findingf("%s", ClosedBy(i.Protection, false).String()))
	}
	for key := range hostKeys(i) {
		if host, _ := c.reports.Get(key); host != nil && host.byIngress[i.Name] != nil {
			part := host.byIngress[i.Name]
			out.Findings, out.Pools = append(out.Findings, part.Findings...), append(out.Pools, part.Pools...)
		}
	}
	return out
}

// Refused lists the Ingresses that may not use a host, each with the reason.
func (c *Compiled) Refused(h *table.Host) (reasons []string) {
	r, _ := c.reports.Get(hostKey(h.Name))
	for _, i := range r.refused {
		reasons = append(reasons,
			fmt.Sprintf("Ingress %s: %s belongs to namespace %s", i, r.title(), r.owner.Namespace))
	}
	return reasons
}

// Unserved finds the Ingresses that name a host but have no rules: canaries, and Ingresses of other classes.
func Unserved(s *model.Snapshot, host string) (all model.Findings) {
	named := func(r model.IngressRule) bool { return r.Host == host }
	for i := range s.Ingresses() {
		if i.Served && i.Canary == nil || !slices.ContainsFunc(i.Rules, named) {
			continue
		}
		code, why := model.ClassUnserved, fmt.Sprintf("minato does not serve its class %q", i.Class)
		cure := "set spec.ingressClassName to a class of minato, which `kubectl get ingressclasses` lists"
		if i.Served {
			code, why, cure = model.CanaryUnused, "it is a canary", "create a main Ingress, without annotation canary"
		} else if i.Class == "" {
			why = "it has no class, and no IngressClass of minato is the default"
		}
		all = append(all, code.Findingf("Ingress %s has this host, but %s", i.Name, why).Fixf("%s", cure))
	}
	return all
}

// report has what the compiler has found out about one host.
type report struct {
	name        string              // of the host, as the rules have it
	owner       model.IngressName   // the host belongs to its namespace; empty if it belongs to nobody
	refused     []model.IngressName // Ingresses of other namespaces with rules for it
	byIngress   map[model.IngressName]*Report
	twoReadings bool // see reading.go
}

func (r *report) title() string {
	if r.name == "" {
		return "rules without a host"
	}
	return "host " + r.name
}

func (r *report) part(i model.IngressName) *Report {
	if r.byIngress == nil {
		r.byIngress = map[model.IngressName]*Report{}
	}
	if r.byIngress[i] == nil {
		r.byIngress[i] = &Report{}
	}
	return r.byIngress[i]
}

func (r *report) note(i model.IngressName, f model.Finding) {
	// All rules of a closed Ingress have the same finding. Other duplicates are rare, and Plan.Findings removes them.
	if part := r.part(i); len(part.Findings) == 0 || part.Findings[len(part.Findings)-1] != f {
		part.Findings = append(part.Findings, f)
	}
}

// addRule records the pools of a finished rule, and whether it is closed.
func (r *report) addRule(rule *table.Rule) {
	if rule.Closed() { // by its own or another Ingress's annotations
		r.note(rule.Source.ObjectName, model.Closed.Findingf("%s", rule.ClosedBecause))
	}
	for _, use := range rule.Pools() {
		part := r.part(use.Source.ObjectName)
		part.Pools = append(part.Pools, use.Pool)
	}
}
