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

func (c ingressCheck) checkIngress(ing *model.Ingress) {
	c.reportAnnotationErrors(ingress.Ref(ing.Name), metadataAnnotationsField, ing.Findings)
	if why, advice, certain := c.Ingresses().DiagnoseUnclaimed(ing); why != "" {
		c.addFinding(model.ClassUnserved, severityOf(certain), "Ingress", ing.Name, "spec.ingressClassName", why, advice...)
	}

	seen := map[model.IngressBackend]bool{}
	checkBackendOnce := func(b model.IngressBackend, field string) {
		if !seen[b] && b.Service != "" {
			c.checkIngressBackend(ing, b, field)
		}
		seen[b] = true
	}

	canaryPaths := c.RoutePlan("").CanaryPaths(ing)
	// Flagger copies the default backend into a canary, without effect
	if ing.DefaultBackend != nil && len(canaryPaths) == 0 {
		checkBackendOnce(*ing.DefaultBackend, "spec.defaultBackend.service")
	}

	// the API demands backends all the same
	redirects := ing.Policy().StaticResponse != nil && len(ing.Policy().StaticResponse.Location) > 0
	for r, rule := range ing.Rules {
		for p, path := range rule.Paths {
			if ingress.IsCopiedPath(canaryPaths, rule.Host, path) {
				continue // the main Ingress has its findings
			}
			if !redirects {
				checkBackendOnce(path.Backend, fmt.Sprintf("spec.rules[%d].http.paths[%d].backend.service", r, p))
			}
			c.checkLiteralPath(ing, rule, path, fmt.Sprintf("spec.rules[%d].http.paths[%d].path", r, p))
		}
	}

	if all := c.RoutePlan("").Findings(ing.Name); (!c.APIOnly || !ing.TakenOver) && ing.Served && all.Has(model.Closed) {
		c.addFinding(model.Closed, Broken, "Ingress", ing.Name, "metadata.annotations", "it asks for protection that minato "+
			"cannot give, so its requests are refused", all.Texts()...)
	} else if ing.Served {
		c.addIngressNotes(ing, all)
	}

	c.addUnchecked(c.Ingresses().UnreadDependencies(ing).Texts()...)
	if why := c.Ingresses().AuthFailure(ing.Policy()); why != "" && ing.Served && ing.Canary == nil {
		c.addFinding(model.AuthUnreachable, Broken, "Ingress", ing.Name, "metadata.annotations", "its requests get error 500: "+why)
	}

	for k, t := range ing.TLS {
		if !c.APIOnly && ing.Served && !ing.Passthrough && t.Secret != "" && t.Certificate == nil {
			c.addFinding(model.CertificateMissing, Doubtful, "Ingress", ing.Name, fmt.Sprintf("spec.tls[%d].secretName", k),
				fmt.Sprintf("Secret %s has no certificate, so clients get the default one", t.Secret))
		} else if !c.APIOnly && ing.Served && !ing.Passthrough && t.Certificate != nil {
			if d := c.DiagnoseExpiry(t.Certificate, "the certificate in Secret "+t.Secret); d.Text != "" {
				c.addFinding(model.CertificateExpired, Broken, "Ingress", ing.Name, fmt.Sprintf("spec.tls[%d].secretName", k), d.Text,
					d.Fix)
			}
		}
	}
}

// mainIngress returns the Ingress whose annotations say how the proxy talks to a backend of i. For a canary, that is its
// main Ingress.
func (c ingressCheck) mainIngress(i *model.Ingress, b model.IngressBackend) *model.Ingress {
	for _, p := range c.RoutePlan("").CanaryPaths(i) {
		if !p.SameBackend && p.Backend == b {
			return c.Snapshot.Ingress(p.MainIngress)
		}
	}
	return i
}

// checkLiteralPath reports a path that looks like a pattern, unless some Ingress makes expressions of the paths of its host.
func (c ingressCheck) checkLiteralPath(i *model.Ingress, rule model.IngressRule, path model.IngressPath, field string) {
	ref := model.ObjectRef{Kind: "Ingress", ObjectName: i.Name}
	finding, _ := cause.DiagnoseLiteralPattern(ref, path.Path, path.Type)
	if _, likely := c.Ingresses().IsNginxCompatible(i); finding.Text == "" || !likely || !i.Served || rule.Alias {
		return
	}
	isLiteralRule := func(r *table.Rule) bool {
		return r.Source == ref && r.OriginalPath == path.Path && r.Type != model.PathRegex
	}
	h := c.RoutePlan("").ClassView(i.DedicatedClass).Port(route.IngressPort(false)).Host(rule.Host)
	if h != nil && slices.ContainsFunc(h.AllRules(), isLiteralRule) {
		c.addFinding(model.PathLiteral, Doubtful, "Ingress", i.Name, field, finding.Text, finding.Fix)
	}
}

// checkBackendProtocol reports a backend that is known to expect another protocol than the proxy sends. port may be nil.
func (c *checker) checkBackendProtocol(object model.ObjectRef, field string, h explain.Hop, s *model.Service, port *model.Port) {
	if port == nil {
		return
	}

	for b := range s.Backends(port.Name, port.Protocol) { // the first one stands for all
		var pod *model.Pod
		if p, ok := c.PodLookup(s)(b.Pod); ok {
			pod = &p
		}
		certainHop := h
		certainHop.Uncertain = false
		if d, certain := cause.DiagnoseProtocol(certainHop, s, pod, b.Addr.Port()); certain {
			c.addFinding(model.BackendProtocol, severityOf(!h.Uncertain), object.Kind, object.ObjectName, field, d.Text, d.Fix)
		}
		return
	}
}

func (c ingressCheck) checkIngressBackend(ing *model.Ingress, b model.IngressBackend, field string) {
	name := model.ServiceName{Namespace: ing.Name.Namespace, Name: b.Service}
	switch problem := route.BackendProblem(c.Snapshot, ing, b); {
	case b.PortName == cause.UseAnnotationPort:
	case problem.Is(model.BackendMissing) && ing.Canary != nil: // the most similar Service is the main one
		c.addFinding(problem.Code, Broken, "Ingress", ing.Name, field+".name", problem.Text,
			"create the Service for the pods of the new version, or correct its name").Cause = problem.Cause
	case problem.Is(model.BackendMissing):
		c.addFinding(problem.Code, Broken, "Ingress", ing.Name, field+".name", fmt.Sprintf("there is no Service %s", name),
			c.Ingresses().MissingBackendAdvice(name, model.Port{Port: b.Port, Name: b.PortName})...).Cause = problem.Cause
	case problem.Is(model.BackendPortMissing):
		lenient := *ing // an unknown controller may take a targetPort, as ingress-nginx does
		lenient.AllowTargetPorts = c.APIOnly && ing.TakenOver
		c.addFinding(problem.Code, severityOf(route.BackendProblem(c.Snapshot, &lenient, b) != nil), "Ingress", ing.Name,
			field+".port", fmt.Sprintf("backend %s names no TCP port of Service %s", b, name),
			"its ports are "+explain.FormatPorts(c.Snapshot.Service(name))).Cause = problem.Cause
	case problem != nil && !c.APIOnly:
		c.addFinding(problem.Code, Broken, "Ingress", ing.Name, field+".name", problem.Text)
	case c.noBackendReasons[name] != "" && ing.Canary != nil && ing.Canary.IsInactive(): // Flagger stops its pods between releases
	case c.noBackendReasons[name] != "" && !c.FromManifests: // in manifests, one mistake should have one finding
		c.addFinding(model.BackendNotReady, Broken, "Ingress", ing.Name, field+".name",
			fmt.Sprintf("its backend is Service %s, and %s", name, c.noBackendReasons[name]))
	case ing.Served:
		c.checkBackendPolicies(model.ObjectRef{Kind: "Ingress", ObjectName: ing.Name}, field+".name", name,
			route.BackendPort(c.Snapshot, ing, b), true)
		main := c.mainIngress(ing, b)
		if _, likely := c.Ingresses().IsNginxCompatible(main); likely && !main.Passthrough && len(main.Findings) == 0 {
			c.checkBackendProtocol(model.ObjectRef{Kind: "Ingress", ObjectName: ing.Name}, field+".port",
				c.Ingresses().BackendHop(main, main.Policy().Upstream), c.Snapshot.Service(name),
				route.BackendPort(c.Snapshot, ing, b))
		}
	}
}

// addIngressNotes lists the parts of an Ingress that have no effect.
func (c ingressCheck) addIngressNotes(i *model.Ingress, findings model.Findings) {
	for _, f := range findings {
		if f.Cause.Kind == model.KindAnnotation {
			continue // see checker.reportAnnotationErrors
		}

		include := !c.APIOnly // another controller may support what minato does not
		switch f.Code {
		case model.BackendMissing, model.BackendPortMissing, model.BackendInvalid, model.CertificateMissing:
			include = false // they are no mere notes
		case model.PathTaken: // in another cluster, one table stands for the controllers of all classes
			older := c.Snapshot.Ingress(f.Cause.ObjectName)
			include = include || (older != nil && older.Class == i.Class)
		case model.SettingIgnored: // ingress-nginx too lets the main Ingress decide for a canary
			include = include || (i.Canary != nil && f.Cause.Kind == "Ingress")
		case model.CanaryUnused, model.ValueInvalid:
			include = true
		}

		if include {
			c.addFinding(f.Code, Note, "Ingress", i.Name, "", f.Text)
		}
	}
}
