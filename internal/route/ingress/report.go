package ingress

import (
	"fmt"
	"slices"
	"strings"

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
	out.Findings = slices.DeleteFunc(out.Findings, func(f model.Finding) bool {
		// Flagger users must set the annotation on the main Ingress, from which Flagger copies it.
		return f.Cause.Kind == model.KindCanaryBehavior && c.hasCanaryWithoutAffinity(i)
	})

	switch protection := i.Protection(); {
	case !i.Served || !protection.IsRequested():
	case !isCanary(i) || failsWholeHostClosed(i) || i.Server.VerifiesBackends:
		out.Findings.Add(model.Closed.Findingf("%s", FailClosedFinding(protection, false).String()))
	case i.Canary.Forbidden:
		out.Findings.Add(model.CanaryUnused.Findingf("this canary gets no requests, because of %s",
			strings.Join(protection.Annotations, ", ")))
	case len(protection.Annotations) > 0:
		out.Findings.Add(model.SettingIgnored.Findingf("annotations that cannot be applied, and do not close a canary: %s",
			strings.Join(protection.Annotations, ", ")))
	}

	for key := range hostKeys(i) {
		if host, _ := c.reportsByHost.Get(key); host != nil {
			out.Findings = append(out.Findings, host.findings[i.Name]...)
			out.Pools = append(out.Pools, host.poolsUsedBy(i.Name)...)
		}
	}

	if c.hasOnlyCopies(i) {
		out.Findings.Add(model.CanaryUnused.Sharedf("this canary has no effect, because all its paths have the same " +
			"backends as in the main Ingress; name the Service of the new version"))
	}
	return out
}

// HostRejections lists the Ingresses that may not use a host, each with the reason.
func (c *Compiled) HostRejections(h *table.Host) (reasons []string) {
	r, _ := c.reportsByHost.Get(hostKey(h.Name))
	for _, i := range r.rejected {
		reasons = append(reasons,
			fmt.Sprintf("Ingress %s: %s belongs to namespace %s", i, r.describeHost(), r.owner.Namespace))
	}
	return reasons
}

// UnservedFindings finds the Ingresses that name a host but have no rules: canaries, and Ingresses of other classes.
func UnservedFindings(s *model.Snapshot, host string) (all model.Findings) {
	named := func(r model.IngressRule) bool { return r.Host == host }
	for i := range s.Ingresses() {
		if (i.Served && i.Canary == nil) || !slices.ContainsFunc(i.Rules, named) {
			continue
		}

		code := model.ClassUnserved
		why := fmt.Sprintf("minato does not serve its class %q", i.Class)
		cure := "set spec.ingressClassName to a class of minato, which `kubectl get ingressclasses` lists"
		if i.Served {
			code = model.CanaryUnused
			why = "it is a canary"
			cure = "create a main Ingress, without annotation canary"
		} else if i.Class == "" {
			why = "it has no class, and no IngressClass of minato is the default"
		}
		all = append(all, code.Findingf("Ingress %s has this host, but %s", i.Name, why).Fixf("%s", cure))
	}
	return all
}

// hostReport has what the compiler has found out about one host.
type hostReport struct {
	hostname           string              // of the host, as the rules have it
	owner              model.IngressName   // the host belongs to its namespace; empty if it belongs to nobody
	rejected           []model.IngressName // Ingresses of other namespaces with rules for it
	findings           map[model.IngressName]model.Findings
	canaryPaths        map[model.IngressName][]CanaryPath
	poolUses           []poolUse // sorted by Ingress when the host is compiled
	needsNativeVariant bool      // see nginxpath.go
}

func (r *hostReport) describeHost() string {
	if r.hostname == "" {
		return "rules without a host"
	}
	return "host " + r.hostname
}

func (r *hostReport) addFinding(i model.IngressName, f model.Finding) {
	if r.findings == nil {
		r.findings = map[model.IngressName]model.Findings{}
	}
	// All rules of a closed Ingress have the same finding. Other duplicates are rare, and Plan.Findings removes them.
	if all := r.findings[i]; len(all) == 0 || all[len(all)-1] != f {
		r.findings[i] = append(all, f)
	}
}

// poolUse is a rule in which an Ingress names a pool.
type poolUse struct {
	ingress model.IngressName
	rule    *table.Rule
}

func (u poolUse) compareByIngress(o poolUse) int { return u.ingress.Compare(o.ingress) }

// recordRule records who names the pools of a finished rule, and whether it is closed.
func (r *hostReport) recordRule(rule *table.Rule) {
	if rule.FailsClosed() { // by its own or another Ingress's annotations
		r.addFinding(rule.Source.ObjectName, model.Closed.Findingf("%s", rule.FailClosedReason))
	}
	first := len(r.poolUses)
	for _, pool := range rule.Pools() {
		if use := (poolUse{pool.Source.ObjectName, rule}); !slices.Contains(r.poolUses[first:], use) {
			r.poolUses = append(r.poolUses, use)
		}
	}
}

// poolsUsedBy returns the pools that an Ingress names for the host.
func (r *hostReport) poolsUsedBy(i model.IngressName) (all []table.PoolName) {
	at, _ := slices.BinarySearchFunc(r.poolUses, poolUse{ingress: i}, poolUse.compareByIngress)
	for ; at < len(r.poolUses) && r.poolUses[at].ingress == i; at++ {
		for _, use := range r.poolUses[at].rule.Pools() {
			if use.Source.ObjectName == i {
				all = append(all, use.Pool)
			}
		}
	}
	return all
}
