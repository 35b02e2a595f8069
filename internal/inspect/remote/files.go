package remote

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/check"
	"minato/internal/model"
	"minato/internal/source/kube"
	"minato/internal/source/manifest"
)

// Files is the cluster that some manifests would make. Its answers name files and lines.
type Files struct {
	cluster *Cluster
	set     *manifest.Set
}

// ReadFiles reads files, folders, and for "-" stdin. namespace is that of the objects and questions that name none.
func ReadFiles(ctx context.Context, paths []string, stdin io.Reader, namespace string) (*Files, error) {
	set, err := manifest.Read(paths, stdin, namespace)
	if err != nil {
		return nil, err
	}
	c, err := planFiles(ctx, set)
	if err != nil {
		return nil, err
	}
	c.Namespace, c.World.OtherPolicies = namespace, kube.OtherPoliciesAmong(set.UnknownKinds)
	for l, secrets := range set.MissingSecrets() {
		c.World.Assumed[model.ListenerSubject(l)] = model.Assumption{Unchecked: secrets}
	}
	return &Files{c, set}, nil
}

// Err lists the documents that cannot be read, and the objects that the API would reject.
func (f *Files) Err() error {
	if all := f.set.Errors(); len(all) > 0 {
		return errors.New("the manifests have errors:\n  " + strings.Join(all, "\n  "))
	}
	return nil
}

// Explain answers a question from the objects that could be read.
func (f *Files) Explain(q explain.Query) (explain.Result, error) {
	r, err := f.cluster.Explain(q)
	if err != nil {
		return r, errors.New(kubectlHint.ReplaceAllString(err.Error(), " in the files"))
	}
	r.Advice = withoutKubectl(r.Advice)
	backends, service := r.Backends, r.Service
	if r.HTTP != nil {
		backends, service = r.HTTP.Backends, r.HTTP.Service
	}
	f.placeRoute(&r)
	namespace, name, _ := strings.Cut(service, "/")
	if at := f.set.Position("Service", namespace, name, ""); at != "" {
		r.Notes = append(r.Notes, fmt.Sprintf("Service %s is at %s", service, at))
		r.Notes = append(r.Notes, f.set.Templates(namespace, name)...)
		if why := f.set.PodsElsewhere(namespace, name); why != "" {
			r.NotChecked.Add(model.Unchecked.Findingf("the backends of Service %s: %s", service, why))
			if len(backends) == 0 && r.Verdict != explain.Delivered { // the advice would blame the selector
				r.Doubt = "its backends may exist outside the files"
				r.Advice = []string{"ask the cluster with --context, or add its backends to the files"}
			}
		}
	}
	runs := func(c explain.Choice) bool { return !f.isScaledToZero(c.Pod) }
	if len(backends) > 0 && !slices.ContainsFunc(backends, runs) {
		r.Doubt = cmp.Or(r.Doubt, "its workload has `replicas: 0`, so there is no pod until something scales it up")
	}
	r.NotChecked.Add(model.Unchecked.Each(f.set.Unread()...)...)
	r.NotChecked.Add(model.Unchecked.Findingf(
		"the real cluster and its other objects: here every pod is ready and on one node, and the addresses are made up"))
	return r, nil
}

// placeRoute says where the rule of a Gateway is written, and whether its missing Service may exist elsewhere.
func (f *Files) placeRoute(r *explain.Result) {
	g := r.Gateway
	if g == nil || g.Rule == nil {
		return
	}
	at := f.set.Position(g.Source.Kind, g.Source.Namespace, g.Source.Name, fmt.Sprintf("spec.rules[%d]", *g.Rule))
	r.Notes = append(r.Notes, fmt.Sprintf("the rule of %s is at %s", g.Route, at))
	for _, s := range g.Shares {
		found := check.Finding{Kind: g.Source.Kind, Name: g.Source.Name, Code: s.Invalid.OrZero().Code,
			Cause: s.Invalid.OrZero().Cause}
		if what, why := f.elsewhere(found); why != "" {
			r.NotChecked.Add(model.Unchecked.Findingf("%s: %s", what, why))
			r.Doubt = cmp.Or(r.Doubt, "the Service may exist outside the files")
		}
	}
}

func (f *Files) isScaledToZero(pod string) bool {
	namespace, name, _ := strings.Cut(pod, "/")
	return f.set.ScaledToZero(namespace, name)
}

// Check lists the broken Services, Ingresses, Gateways and routes in the files. A missing object is no finding if
// something outside the files is likely to make it.
func (f *Files) Check() check.Report {
	r := f.cluster.Check("")
	findings, unknownPorts := r.Findings, map[string]bool{}
	r.Findings, r.Errors = []check.Finding{}, append(f.set.Errors(), r.Errors...)
	for s := range f.cluster.World.Snapshot.Services() {
		if f.set.Position("Service", s.Name.Namespace, s.Name.Name, "") == "" {
			r.Services--
			continue
		}
		if f.hasOnlyScaledToZero(s) {
			r.NotChecked = append(r.NotChecked, fmt.Sprintf("whether something starts the pods of Service %s, whose "+
				"workload has `replicas: 0`", s.Name))
		}
		for i, p := range s.Ports {
			if why := f.set.PortUnknown(s.Name.Namespace, s.Name.Name, i); why != "" {
				unknownPorts[fmt.Sprintf("%s spec.ports[%d].targetPort", s.Name, i)] = true
				r.NotChecked = append(r.NotChecked,
					fmt.Sprintf("port %d/%s of Service %s: %s", p.Port, p.Protocol, s.Name, why))
			}
		}
	}
	for _, found := range findings {
		found.Position = f.set.Position(found.Kind, found.Namespace, found.Name, found.Field)
		switch what, why := f.elsewhere(found); {
		case found.Position == "": // the object is made up
		case found.Code == model.PortUndeclared && unknownPorts[found.Namespace+"/"+found.Name+" "+found.Field]:
		case why != "":
			if text := what + ": " + why; !slices.Contains(r.NotChecked, text) {
				r.NotChecked = append(r.NotChecked, text)
			}
		default:
			if found.Advice = withoutKubectl(found.Advice); found.Kind == "Service" {
				found.Advice = append(found.Advice, f.set.Templates(found.Namespace, found.Name)...)
			}
			r.Findings = append(r.Findings, found)
		}
	}
	for i, note := range r.Notes {
		r.Notes[i].Position = f.set.Position(note.Kind, note.Namespace, note.Name, note.Field)
	}
	r.NotChecked = append(r.NotChecked, f.set.Unread()...)
	return r
}

func (f *Files) hasOnlyScaledToZero(s *model.Service) (some bool) {
	for b := range s.AllBackends() {
		if some = true; !f.isScaledToZero(b.Target) {
			return false
		}
	}
	return some
}

// elsewhere returns what a finding misses, and why that may exist outside the files. why is empty for a mistake.
func (f *Files) elsewhere(found check.Finding) (what, why string) {
	if found.Kind == "Service" && (found.Field == "spec.selector" || strings.HasSuffix(found.Field, ".targetPort")) {
		return fmt.Sprintf("the backends of Service %s/%s", found.Namespace, found.Name),
			f.set.PodsElsewhere(found.Namespace, found.Name)
	}
	if found.Field == "spec.externalName" {
		return fmt.Sprintf("Service %s/%s, whose externalName is an address", found.Namespace, found.Name),
			f.usedWithoutDNS(model.ServiceName{Namespace: found.Namespace, Name: found.Name})
	}
	if found.Code == model.BackendMissing {
		return fmt.Sprintf("%s, a backend of %s %s", found.Cause, found.Kind, found.Name),
			f.set.ServiceElsewhere(found.Cause.Namespace, found.Cause.Name)
	}
	return "", ""
}

// usedWithoutDNS says why an ExternalName with an address may work. ingress-nginx and Traefik read it from the Service.
func (f *Files) usedWithoutDNS(name model.ServiceName) string {
	route := f.set.Routes.To(name.Namespace, name.Name)
	if _, err := netip.ParseAddr(f.cluster.World.Snapshot.Service(name).ExternalName); err != nil || route == "" {
		return ""
	}
	return "pods cannot resolve its name, but the controller of " + route + " may connect to the address"
}

// kubectlHint is the part of a sentence that tells how to look at a cluster. For manifests there is none.
var kubectlHint = regexp.MustCompile("(^|[:;] )`kubectl [^`]*` (lists|shows|says) [^;]*")

func withoutKubectl(advice []string) (all []string) {
	for _, text := range advice {
		if text = strings.TrimPrefix(kubectlHint.ReplaceAllString(text, ""), "; "); text != "" {
			all = append(all, text)
		}
	}
	return all
}
