package remote

import (
	"cmp"
	"fmt"
	"net/netip"
	"path/filepath"
	"slices"

	"minato/internal/gather/manifest"
	"minato/internal/inspect/explain/calls"
	"minato/internal/inspect/explain/check"
	"minato/internal/model"
)

// check lists the broken Services, Ingresses, Gateways and routes in the files. A missing object is no finding if
// something outside the files is likely to make it. The Errors of the report lack those that are Invalid.
func (f *files) check() check.Report {
	r := check.Run(f.cluster.World, "")
	f.cluster.addUnread(&r, "")
	findings := r.Findings
	unknownPorts := map[string]bool{}
	inPart := map[model.ObjectRef]bool{}
	r.Findings = nil
	for s := range f.cluster.World.Snapshot.Services() {
		if !f.set.Has("Service", s.Name.Namespace, s.Name.Name) {
			r.Services--
			continue
		}
		if f.hasOnlyScaledToZero(s) {
			r.NotChecked = append(r.NotChecked, fmt.Sprintf("whether something starts the pods of Service %s, whose "+
				"workload has `replicas: 0`", s.Name))
		}

		for i, p := range s.Ports {
			if why := f.set.UnknownPortReason(s.Name.Namespace, s.Name.Name, i); why != "" {
				unknownPorts[fmt.Sprintf("%s spec.ports[%d].targetPort", s.Name, i)] = true
				r.NotChecked = append(r.NotChecked,
					fmt.Sprintf("port %d/%s of Service %s: %s", p.Port, p.Protocol, s.Name, why))
			}
		}
	}

	for _, found := range findings {
		switch what, why := f.elsewhere(found); {
		case !f.set.Has(found.Kind, found.Namespace, found.Name): // the object is made up
		case found.Code == model.PortUndeclared && unknownPorts[found.Namespace+"/"+found.Name+" "+found.Field]:
			inPart[found.Object()] = true
		case why != "" && found.Code == model.BackendMissing && f.nearMatch(found) != "":
			found.Severity, found.Advice = check.Doubtful, []string{"did you mean " + f.nearMatch(found) + "?"}
			r.Findings = append(r.Findings, found)
		case why != "":
			inPart[found.Object()] = true
			if text := what + ": " + why; !slices.Contains(r.NotChecked, text) {
				r.NotChecked = append(r.NotChecked, text)
			}
		case found.Kind == "Service" && (found.Code == model.PolicyBlocks || found.Code == model.PolicyPeerMissing) &&
			f.set.IsChartDefault(found.Object().ObjectName, found.Field): // charts close the ports of features that are off
			found.Severity = check.Note
			r.Notes = append(r.Notes, found)
		default:
			if found.Kind == "Service" {
				found.Advice = append(found.Advice, f.set.PodTemplatePositions(found.Namespace, found.Name)...)
			}
			if lacks := cmp.Or(f.set.MissingValuesNote(found.Object()), f.set.MissingValuesNote(found.Cause)); lacks != "" {
				found.Severity, found.Advice = check.Doubtful, append(found.Advice, lacks)
			}
			r.Findings = append(r.Findings, found)
		}
	}

	for g := range f.cluster.World.Snapshot.GatewayAPI.Gateways.Values() {
		if !f.cluster.World.Assumptions[g.Ref].Synthesized && !f.set.Has(g.Ref.Kind, g.Ref.Namespace, g.Ref.Name) {
			r.Gateways-- // its own root counts it
		}
	}

	r.Findings = slices.Concat(r.Findings, f.doubtParents(inPart), f.doubtClasses())
	r.NotChecked, r.PartlyChecked, r.NotRendered = append(r.NotChecked, f.set.UnusedParts()...),
		len(inPart), f.set.UnrenderedCount()
	f.addProblems(&r)
	f.finish(&r)
	return r
}

// calls follows the calls of the workloads in the files.
func (f *files) calls() (r check.Report) {
	calls.AddToReport(f.cluster.World, "", f.addGap, &r)
	for _, c := range r.Calls {
		c.Position = f.set.LocateSetting(c.Pod, c.SettingRef).String()
	}
	f.finish(&r)
	return r
}

func setPosition(found *check.Entry, p manifest.Position) {
	found.Position = p.String()
	if p.File != "stdin" {
		found.File = filepath.ToSlash(p.File)
		found.Line = p.Line
	}
}

// addProblems adds the errors of the files to a report.
func (f *files) addProblems(r *check.Report) {
	for _, p := range f.set.Problems {
		found := check.Entry{
			Code:      cmp.Or(p.Code, model.ManifestInvalid),
			Kind:      p.Object.Kind,
			Namespace: p.Object.Namespace,
			Name:      p.Object.Name,
			Field:     p.Field,
			Reason:    p.Reason,
		}

		add := func(all *[]check.Entry, s check.Severity) {
			found.Severity = s
			setPosition(&found, p.Position)
			*all = append(*all, found)
		}

		switch {
		case !p.Warning:
			add(&r.Invalid, check.Invalid)
		case p.Harmless:
			add(&r.Notes, check.Note)
		case p.Code != "":
			add(&r.Findings, check.Doubtful)
		}
	}
}

// finish gives the findings their positions, sets aside those that are accepted, and puts the variables back in place
// of their stand-ins.
func (f *files) finish(r *check.Report) {
	for _, all := range [][]check.Entry{r.Findings, r.Notes} {
		for i, found := range all {
			if c := found.Call; c != nil {
				setPosition(&all[i], f.set.LocateSetting(c.Pod, c.SettingRef))
			} else if found.Position == "" {
				setPosition(&all[i], f.set.Locate(found.Kind, found.Namespace, found.Name, found.Field))
			}
		}
	}

	r.IgnoreAnnotated(func(o model.ObjectRef) string { return f.set.Annotations(o)[model.IgnoreAnnotation] })
	restore := f.set.Placeholders.Restore
	restoreAll := func(texts []string) {
		for i, text := range texts {
			texts[i] = restore(text)
		}
	}

	for _, all := range [][]check.Entry{r.Invalid, r.Findings, r.Notes, r.Ignored} {
		for i, found := range all {
			all[i].Namespace, all[i].Name, all[i].Reason = restore(found.Namespace), restore(found.Name), restore(found.Reason)
			restoreAll(found.Advice)
		}
	}

	for _, c := range r.Calls {
		c.Namespace, c.Name, c.To, c.Cause = restore(c.Namespace), restore(c.Name), restore(c.To), restore(c.Cause)
	}
	restoreAll(r.NotChecked)
}

func (f *files) hasOnlyScaledToZero(s *model.Service) (some bool) {
	for b := range s.AllBackends() {
		some = true
		if !f.isScaledToZero(b.Pod) {
			return false
		}
	}
	return some
}

// elsewhere returns what a finding misses, and why that may exist outside the files. why is empty for a mistake.
func (f *files) elsewhere(found check.Entry) (what, why string) {
	if why := f.set.Placeholders.UncertaintyReason(found.Object(), found.Field, found.Code, found.Cause); why != "" {
		return fmt.Sprintf("%s of %s", found.Field, found.Object()), why
	}
	if found.Field == "spec.externalName" {
		return fmt.Sprintf("Service %s/%s, whose externalName is an address", found.Namespace, found.Name),
			f.usedWithoutDNS(model.ServiceName{Namespace: found.Namespace, Name: found.Name})
	}

	what, gap := f.more(found.Code, found.Cause)
	switch kinds := found.Code.Doc().ChangedBy; {
	case kinds&(model.UnreadPolicies|model.UnreadClients) != 0:
		what = fmt.Sprintf("%s: %s", found.Object(), found.Reason)
	case kinds&(model.UnreadServices|model.UnreadMiddlewares) != 0:
		what = fmt.Sprintf("%s, which %s %s uses", what, found.Kind, found.Name)
	}
	return what, gap.Text
}

// usedWithoutDNS says why an ExternalName with an address may work. ingress-nginx and Traefik read it from the Service.
func (f *files) usedWithoutDNS(name model.ServiceName) string {
	route := f.set.Routes.RouteToService(name.Namespace, name.Name)
	if _, err := netip.ParseAddr(f.cluster.World.Snapshot.Service(name).ExternalName); err != nil || route == "" {
		return ""
	}
	return "pods cannot resolve its name, but the controller of " + route + " may connect to the address"
}
