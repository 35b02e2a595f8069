package check

import (
	"fmt"
	"slices"

	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/cause"
	"minato/internal/model"
	"minato/internal/route"
	"minato/internal/route/ingress"
	"minato/internal/route/table"
)

// ingressCheck checks Ingresses.
type ingressCheck struct{ *checker }

func (c ingressCheck) ingress(i *model.Ingress) {
	c.annotations(ingress.Ref(i.Name), ownAnnotations, i.Findings)
	if why, advice, certain := c.Ingresses().DiagnoseUnclaimed(i); why != "" {
		c.found(model.ClassUnserved, severityOf(certain), "Ingress", i.Name, "spec.ingressClassName", why, advice...)
	}

	seen := map[model.IngressBackend]bool{}
	check := func(b model.IngressBackend, field string) {
		if !seen[b] && b.Service != "" {
			c.ingressBackend(i, b, field)
		}
		seen[b] = true
	}

	canaryPaths := c.RoutePlan("").CanaryPaths(i)
	// Flagger copies the default backend into a canary, without effect
	if i.DefaultBackend != nil && len(canaryPaths) == 0 {
		check(*i.DefaultBackend, "spec.defaultBackend.service")
	}

	// the API demands backends all the same
	redirects := i.Policy().StaticResponse != nil && len(i.Policy().StaticResponse.Location) > 0
	for r, rule := range i.Rules {
		for p, path := range rule.Paths {
			if ingress.IsCopiedPath(canaryPaths, rule.Host, path) {
				continue // the main Ingress has its findings
			}
			if !redirects {
				check(path.Backend, fmt.Sprintf("spec.rules[%d].http.paths[%d].backend.service", r, p))
			}
			c.literalPath(i, rule, path, fmt.Sprintf("spec.rules[%d].http.paths[%d].path", r, p))
		}
	}

	if all := c.RoutePlan("").Findings(i.Name); (!c.APIOnly || !i.TakenOver) && i.Served && all.Has(model.Closed) {
		c.found(model.Closed, Broken, "Ingress", i.Name, "metadata.annotations", "it asks for protection that minato "+
			"cannot give, so its requests are refused", all.Texts()...)
	} else if i.Served {
		c.ingressNotes(i, all)
	}

	c.unchecked(c.Ingresses().UnreadDependencies(i).Texts()...)
	if why := c.Ingresses().AuthFailure(i.Policy()); why != "" && i.Served && i.Canary == nil {
		c.found(model.AuthUnreachable, Broken, "Ingress", i.Name, "metadata.annotations", "its requests get error 500: "+why)
	}

	for k, t := range i.TLS {
		if !c.APIOnly && i.Served && !i.Passthrough && t.Secret != "" && t.Certificate == nil {
			c.found(model.CertificateMissing, Doubtful, "Ingress", i.Name, fmt.Sprintf("spec.tls[%d].secretName", k),
				fmt.Sprintf("Secret %s has no certificate, so clients get the default one", t.Secret))
		} else if !c.APIOnly && i.Served && !i.Passthrough && t.Certificate != nil {
			if d := c.DiagnoseExpiry(t.Certificate, "the certificate in Secret "+t.Secret); d.Text != "" {
				c.found(model.CertificateExpired, Broken, "Ingress", i.Name, fmt.Sprintf("spec.tls[%d].secretName", k), d.Text,
					d.Fix)
			}
		}
	}
}

// mainOf returns the Ingress whose annotations say how the proxy talks to a backend of i. For a canary, that is its
// main Ingress.
func (c ingressCheck) mainOf(i *model.Ingress, b model.IngressBackend) *model.Ingress {
	for _, p := range c.RoutePlan("").CanaryPaths(i) {
		if !p.SameBackend && p.Backend == b {
			return c.Snapshot.Ingress(p.MainIngress)
		}
	}
	return i
}

// literalPath reports a path that looks like a pattern, unless some Ingress makes expressions of the paths of its host.
func (c ingressCheck) literalPath(i *model.Ingress, rule model.IngressRule, path model.IngressPath, field string) {
	ref := model.ObjectRef{Kind: "Ingress", ObjectName: i.Name}
	d, _ := cause.DiagnoseLiteralPattern(ref, path.Path, path.Type)
	if _, likely := c.Ingresses().IsNginxCompatible(i); d.Text == "" || !likely || !i.Served || rule.Alias {
		return
	}
	literal := func(r *table.Rule) bool {
		return r.Source == ref && r.OriginalPath == path.Path && r.Type != model.PathRegex
	}
	h := c.RoutePlan("").ClassView(i.DedicatedClass).Port(route.IngressPort(false)).Host(rule.Host)
	if h != nil && slices.ContainsFunc(h.AllRules(), literal) {
		c.found(model.PathLiteral, Doubtful, "Ingress", i.Name, field, d.Text, d.Fix)
	}
}

// backendProtocol reports a backend that is known to expect another protocol than the proxy sends. port may be nil.
func (c *checker) backendProtocol(by model.ObjectRef, field string, h explain.Hop, s *model.Service, port *model.Port) {
	if port == nil {
		return
	}

	for b := range s.Backends(port.Name, port.Protocol) { // the first one stands for all
		var pod *model.Pod
		if p, ok := c.PodLookup(s)(b.Pod); ok {
			pod = &p
		}
		sure := h
		sure.Uncertain = false
		if d, certain := cause.DiagnoseProtocol(sure, s, pod, b.Addr.Port()); certain {
			c.found(model.BackendProtocol, severityOf(!h.Uncertain), by.Kind, by.ObjectName, field, d.Text, d.Fix)
		}
		return
	}
}

func (c ingressCheck) ingressBackend(i *model.Ingress, b model.IngressBackend, field string) {
	name := model.ServiceName{Namespace: i.Name.Namespace, Name: b.Service}
	switch problem := route.BackendProblem(c.Snapshot, i, b); {
	case b.PortName == cause.UseAnnotationPort:
	case problem.Is(model.BackendMissing) && i.Canary != nil: // the most similar Service is the main one
		c.found(problem.Code, Broken, "Ingress", i.Name, field+".name", problem.Text,
			"create the Service for the pods of the new version, or correct its name").Cause = problem.Cause
	case problem.Is(model.BackendMissing):
		c.found(problem.Code, Broken, "Ingress", i.Name, field+".name", fmt.Sprintf("there is no Service %s", name),
			c.Ingresses().MissingBackendAdvice(name, model.Port{Port: b.Port, Name: b.PortName})...).Cause = problem.Cause
	case problem.Is(model.BackendPortMissing):
		lenient := *i // an unknown controller may take a targetPort, as ingress-nginx does
		lenient.AllowTargetPorts = c.APIOnly && i.TakenOver
		c.found(problem.Code, severityOf(route.BackendProblem(c.Snapshot, &lenient, b) != nil), "Ingress", i.Name,
			field+".port", fmt.Sprintf("backend %s names no TCP port of Service %s", b, name),
			"its ports are "+explain.FormatPorts(c.Snapshot.Service(name))).Cause = problem.Cause
	case problem != nil && !c.APIOnly:
		c.found(problem.Code, Broken, "Ingress", i.Name, field+".name", problem.Text)
	case c.broken[name] != "" && i.Canary != nil && i.Canary.IsInactive(): // Flagger stops its pods between releases
	case c.broken[name] != "" && !c.FromManifests: // in manifests, one mistake should have one finding
		c.found(model.BackendNotReady, Broken, "Ingress", i.Name, field+".name",
			fmt.Sprintf("its backend is Service %s, and %s", name, c.broken[name]))
	case i.Served:
		c.closedBackend(model.ObjectRef{Kind: "Ingress", ObjectName: i.Name}, field+".name", name,
			route.BackendPort(c.Snapshot, i, b), true)
		main := c.mainOf(i, b)
		if _, likely := c.Ingresses().IsNginxCompatible(main); likely && !main.Passthrough && len(main.Findings) == 0 {
			c.backendProtocol(model.ObjectRef{Kind: "Ingress", ObjectName: i.Name}, field+".port",
				c.Ingresses().BackendHop(main, main.Policy().Upstream), c.Snapshot.Service(name),
				route.BackendPort(c.Snapshot, i, b))
		}
	}
}

// ingressNotes lists the parts of an Ingress that have no effect.
func (c ingressCheck) ingressNotes(i *model.Ingress, all model.Findings) {
	for _, f := range all {
		if f.Cause.Kind == model.KindAnnotation {
			continue // see checker.annotations
		}

		listed := !c.APIOnly // another controller may support what minato does not
		switch f.Code {
		case model.BackendMissing, model.BackendPortMissing, model.BackendInvalid, model.CertificateMissing:
			listed = false // they are no mere notes
		case model.PathTaken: // in another cluster, one table stands for the controllers of all classes
			older := c.Snapshot.Ingress(f.Cause.ObjectName)
			listed = listed || (older != nil && older.Class == i.Class)
		case model.SettingIgnored: // ingress-nginx too lets the main Ingress decide for a canary
			listed = listed || (i.Canary != nil && f.Cause.Kind == "Ingress")
		case model.CanaryUnused, model.ValueInvalid:
			listed = true
		}

		if listed {
			c.found(f.Code, Note, "Ingress", i.Name, "", f.Text)
		}
	}
}
