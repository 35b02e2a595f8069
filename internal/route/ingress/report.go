package ingress

import (
	"fmt"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/route/table"
)

// Report tells the owner of an Ingress about problems with its rules. Its lists may contain duplicates.
type Report struct {
	Findings model.Findings
	Pools    []table.PoolName // the pools that the Ingress uses, which can have problems of their own
}

// Report returns the report for an Ingress. It is empty if ing is nil.
func (c *Compiled) Report(ing *model.Ingress) Report {
	if ing == nil {
		return Report{}
	}

	report := Report{Findings: slices.Clone(ing.Findings)}
	// affinity-canary-behavior has no effect on a main Ingress, which causes a hint. Drop that hint if the canary has the
	// annotation too: Flagger users set it on the main Ingress, and Flagger copies it to the canary.
	report.Findings = slices.DeleteFunc(report.Findings, func(f model.Finding) bool {
		return f.Cause.Kind == model.KindCanaryBehavior && c.hasCanaryWithoutAffinity(ing)
	})
	report.addProtectionFinding(ing)

	for key := range hostKeys(ing) {
		if host, _ := c.reportsByHost.Get(key); host != nil {
			report.Findings = append(report.Findings, host.findings[ing.Name]...)
			report.Pools = append(report.Pools, host.poolsUsedBy(ing.Name)...)
		}
	}

	if c.onlyCopiesMainPaths(ing) {
		report.Findings.Add(model.CanaryUnused.Sharedf("this canary has no effect, because all its paths have the same " +
			"backends as in the main Ingress; name the Service of the new version"))
	}
	return report
}

// addProtectionFinding explains the consequences if a served Ingress asks for protection that minato cannot provide.
func (r *Report) addProtectionFinding(ing *model.Ingress) {
	protection := ing.Protection()
	if !ing.Served || !protection.IsRequested() {
		return
	}

	annotations := strings.Join(protection.Annotations, ", ")
	switch {
	// Unsupported protection always makes a main Ingress fail closed. A canary fails closed only if the protection applies
	// to the whole host.
	case !isCanary(ing) || failsWholeHostClosed(ing) || ing.ServerSettings.VerifiesBackends:
		const passthrough = false
		r.Findings.Add(model.Closed.Findingf("%s", FailClosedFinding(protection, passthrough).String()))
	case ing.Canary.Forbidden:
		r.Findings.Add(model.CanaryUnused.Findingf("this canary gets no requests, because of %s", annotations))
	case len(protection.Annotations) > 0:
		r.Findings.Add(model.SettingIgnored.Findingf(
			"annotations that cannot be applied, and do not close a canary: %s", annotations))
	}
}

// DescribeRejectedIngresses returns one explanation for each Ingress that may not use host, because another namespace
// owns it.
func (c *Compiled) DescribeRejectedIngresses(host *table.Host) []string {
	var reasons []string
	report, _ := c.reportsByHost.Get(hostKey(host.Name))
	for _, name := range report.rejectedIngresses {
		reasons = append(reasons,
			fmt.Sprintf("Ingress %s: %s belongs to namespace %s", name, report.describeHost(), report.owner.Namespace))
	}
	return reasons
}

// UnservedFindings returns a finding for each Ingress that names host but does not serve it, because it is a canary or
// has a class that minato does not serve.
func UnservedFindings(s *model.Snapshot, host string) model.Findings {
	var findings model.Findings
	namesHost := func(r model.IngressRule) bool { return r.Host == host }
	for ing := range s.Ingresses() {
		if (ing.Served && !isCanary(ing)) || !slices.ContainsFunc(ing.Rules, namesHost) {
			continue
		}

		code := model.ClassUnserved
		reason := fmt.Sprintf("minato does not serve its class %q", ing.Class)
		fix := "set spec.ingressClassName to a class of minato, which `kubectl get ingressclasses` lists"
		if ing.Served {
			code = model.CanaryUnused
			reason = "it is a canary"
			fix = "create a main Ingress, without annotation canary"
		} else if ing.Class == "" {
			reason = "it has no class, and no IngressClass of minato is the default"
		}
		findings = append(findings, code.Findingf("Ingress %s has this host, but %s", ing.Name, reason).Fixf("%s", fix))
	}
	return findings
}

// hostReport collects findings and other by-products of compiling one host.
type hostReport struct {
	hostname           string              // as written in the rules
	owner              model.IngressName   // the Ingress whose namespace owns the host; empty if there is no owner
	rejectedIngresses  []model.IngressName // Ingresses of other namespaces that have rules for the host
	findings           map[model.IngressName]model.Findings
	canaryPaths        map[model.IngressName][]CanaryPath
	poolUses           []poolUse // sorted by Ingress once the host is compiled
	needsNativeVariant bool      // a quirk of ingress-nginx was applied, so compile again without it
}

func (r *hostReport) describeHost() string {
	if r.hostname == "" {
		return "rules without a host"
	}
	return "host " + r.hostname
}

// addFinding records a finding for an Ingress, unless it repeats the previous one.
func (r *hostReport) addFinding(name model.IngressName, finding model.Finding) {
	if r.findings == nil {
		r.findings = map[model.IngressName]model.Findings{}
	}

	// All rules of an Ingress that fails closed yield the same finding. Other duplicates are rare, and Plan.Findings
	// removes them.
	findings := r.findings[name]
	if len(findings) == 0 || findings[len(findings)-1] != finding {
		r.findings[name] = append(findings, finding)
	}
}

// poolUse records that an Ingress refers to at least one pool of a rule.
type poolUse struct {
	ingress model.IngressName
	rule    *table.Rule
}

func (u poolUse) compareByIngress(other poolUse) int { return u.ingress.Compare(other.ingress) }

// recordRule records which Ingresses refer to the pools of a compiled rule, and adds a finding if it fails closed.
func (r *hostReport) recordRule(rule *table.Rule) {
	if rule.FailsClosed() { // the cause may be another Ingress on the same host
		r.addFinding(rule.Source.ObjectName, model.Closed.Findingf("%s", rule.FailClosedReason))
	}

	// Add one entry for each Ingress that contributes a pool to the rule, such as a main Ingress and its canary.
	start := len(r.poolUses)
	for _, pool := range rule.Pools() {
		use := poolUse{ingress: pool.Source.ObjectName, rule: rule}
		if !slices.Contains(r.poolUses[start:], use) {
			r.poolUses = append(r.poolUses, use)
		}
	}
}

func (r *hostReport) poolsUsedBy(name model.IngressName) []table.PoolName {
	var pools []table.PoolName
	start, _ := slices.BinarySearchFunc(r.poolUses, poolUse{ingress: name}, poolUse.compareByIngress)
	for _, use := range r.poolUses[start:] {
		if use.ingress != name {
			break
		}
		for _, pool := range use.rule.Pools() {
			if pool.Source.ObjectName == name {
				pools = append(pools, pool.Pool)
			}
		}
	}
	return pools
}
