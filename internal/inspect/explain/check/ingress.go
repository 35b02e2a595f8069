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

// checkIngress checks the annotations, class, backends, paths, authentication and certificates of an Ingress.
func (c ingressCheck) checkIngress(ing *model.Ingress) {
	c.reportAnnotationErrors(ingress.Ref(ing.Name), metadataAnnotationsField, ing.Findings)
	if why, advice, certain := c.Ingresses().DiagnoseUnclaimed(ing); why != "" {
		c.addFinding(model.ClassUnserved, brokenOrDoubtful(certain), "Ingress", ing.Name,
			"spec.ingressClassName", why, advice...)
	}

	seen := map[model.IngressBackend]bool{}
	checkBackendOnce := func(b model.IngressBackend, field string) {
		if !seen[b] && b.Service != "" {
			c.checkIngressBackend(ing, b, field)
		}
		seen[b] = true
	}

	canaryPaths := c.RoutePlan("").CanaryPaths(ing)
	// Skip the default backend of a canary Ingress: it has no effect there, and Flagger merely copies it over.
	if ing.DefaultBackend != nil && len(canaryPaths) == 0 {
		checkBackendOnce(*ing.DefaultBackend, "spec.defaultBackend.service")
	}

	// An Ingress that only redirects does not use its backends, although the API requires them.
	redirects := ing.Policy().StaticResponse != nil && len(ing.Policy().StaticResponse.Location) > 0
	for r, rule := range ing.Rules {
		for p, path := range rule.Paths {
			if ingress.IsCopiedPath(canaryPaths, rule.Host, path) {
				continue // the canary only repeats a path of its main Ingress, which is checked itself
			}
			if !redirects {
				checkBackendOnce(path.Backend, fmt.Sprintf("spec.rules[%d].http.paths[%d].backend.service", r, p))
			}
			c.checkLiteralPath(ing, rule, path, fmt.Sprintf("spec.rules[%d].http.paths[%d].path", r, p))
		}
	}

	findings := c.RoutePlan("").Findings(ing.Name)
	// minato refuses all requests to an Ingress whose access control it does not support. Do not report that if
	// ingress-nginx may still be serving the Ingress.
	if (!c.APIOnly || !ing.TakenOver) && ing.Served && findings.Has(model.Closed) {
		c.addFinding(model.Closed, Broken, "Ingress", ing.Name, "metadata.annotations",
			"it asks for protection that minato cannot give, so its requests are refused", findings.Texts()...)
	} else if ing.Served {
		c.addIngressNotes(ing, findings)
	}

	c.addUnchecked(c.Ingresses().UnreadDependencies(ing).Texts()...)
	if why := c.Ingresses().AuthFailure(ing.Policy()); why != "" && ing.Served && ing.Canary == nil {
		c.addFinding(model.AuthUnreachable, Broken, "Ingress", ing.Name, "metadata.annotations",
			"its requests get error 500: "+why)
	}

	if !c.APIOnly && ing.Served && !ing.Passthrough {
		c.checkCertificates(ing)
	}
}

// checkCertificates reports missing and expired certificates in the spec.tls of an Ingress.
func (c ingressCheck) checkCertificates(ing *model.Ingress) {
	for i, tls := range ing.TLS {
		field := fmt.Sprintf("spec.tls[%d].secretName", i)
		switch {
		case tls.Certificate != nil:
			if expiry := c.DiagnoseExpiry(tls.Certificate, "the certificate in Secret "+tls.Secret); expiry.Text != "" {
				c.addFinding(model.CertificateExpired, Broken, "Ingress", ing.Name, field, expiry.Text, expiry.Fix)
			}
		case tls.Secret != "":
			c.addFinding(model.CertificateMissing, Doubtful, "Ingress", ing.Name, field,
				fmt.Sprintf("Secret %s has no certificate, so clients get the default one", tls.Secret))
		}
	}
}

// ingressWithBackendSettings returns the Ingress whose annotations decide how the proxy connects to backend b. That is
// normally i. If i is a canary, it is the main Ingress whose traffic i shares.
func (c ingressCheck) ingressWithBackendSettings(i *model.Ingress, b model.IngressBackend) *model.Ingress {
	for _, p := range c.RoutePlan("").CanaryPaths(i) {
		if !p.SameBackend && p.Backend == b {
			return c.Snapshot.Ingress(p.MainIngress)
		}
	}
	return i
}

// checkLiteralPath reports a path that looks like a pattern but is matched literally. It consults the route table,
// because another Ingress may turn all paths of the host into regular expressions.
func (c ingressCheck) checkLiteralPath(i *model.Ingress, rule model.IngressRule, path model.IngressPath, field string) {
	ref := model.ObjectRef{Kind: "Ingress", ObjectName: i.Name}
	finding, _ := cause.DiagnoseLiteralPattern(ref, path.Path, path.Type)
	if _, likelyNginx := c.Ingresses().IsNginxCompatible(i); finding.Text == "" || !likelyNginx ||
		!i.Served || rule.IsAlias {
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

// checkBackendProtocol reports a backend that is known to expect a different protocol than the proxy sends. port may be
// nil.
func (c *checker) checkBackendProtocol(
	object model.ObjectRef, field string, h explain.Hop, s *model.Service, port *model.Port,
) {
	if port == nil {
		return
	}

	for b := range s.Backends(port.Name, port.Protocol) { // only the first backend is checked
		var pod *model.Pod
		if p, ok := c.PodLookup(s)(b.Pod); ok {
			pod = &p
		}

		// Diagnose as if the proxy's protocol were certain. If it is only a guess, the finding becomes Doubtful.
		certainHop := h
		certainHop.Uncertain = false
		if d, certain := cause.DiagnoseProtocol(certainHop, s, pod, b.Addr.Port()); certain {
			c.addFinding(model.BackendProtocol, brokenOrDoubtful(!h.Uncertain), object.Kind,
				object.ObjectName, field, d.Text, d.Fix)
		}
		return
	}
}

// checkIngressBackend reports the first problem of backend b of an Ingress. field is the path of the backend.
func (c ingressCheck) checkIngressBackend(ing *model.Ingress, b model.IngressBackend, field string) {
	name := model.ServiceName{Namespace: ing.Name.Namespace, Name: b.Service}
	problem := route.BackendProblem(c.Snapshot, ing, b)
	switch {
	case b.PortName == cause.UseAnnotationPort: // the AWS controller takes the backend from an annotation
	case problem.Is(model.BackendMissing) && ing.Canary != nil:
		// Do not suggest Services with similar names: for a canary, that would only find the main Service.
		entry := c.addFinding(problem.Code, Broken, "Ingress", ing.Name, field+".name", problem.Text,
			"create the Service for the pods of the new version, or correct its name")
		entry.Cause = problem.Cause
	case problem.Is(model.BackendMissing):
		advice := c.Ingresses().MissingBackendAdvice(name, model.Port{Port: b.Port, Name: b.PortName})
		entry := c.addFinding(problem.Code, Broken, "Ingress", ing.Name, field+".name",
			fmt.Sprintf("there is no Service %s", name), advice...)
		entry.Cause = problem.Cause
	case problem.Is(model.BackendPortMissing):
		// ingress-nginx lets a backend name the Service's targetPort instead of its port. If such a controller may serve the
		// Ingress and the targetPort matches, the finding is only Doubtful.
		lenient := *ing
		lenient.AllowTargetPorts = c.APIOnly && ing.TakenOver
		certain := route.BackendProblem(c.Snapshot, &lenient, b) != nil
		entry := c.addFinding(problem.Code, brokenOrDoubtful(certain), "Ingress", ing.Name, field+".port",
			fmt.Sprintf("backend %s names no TCP port of Service %s", b, name),
			"its ports are "+explain.FormatPorts(c.Snapshot.Service(name)))
		entry.Cause = problem.Cause
	case problem != nil && !c.APIOnly:
		c.addFinding(problem.Code, Broken, "Ingress", ing.Name, field+".name", problem.Text)
	case c.noBackendReasons[name] != "" && ing.Canary != nil && ing.Canary.IsInactive():
		// An idle canary needs no endpoints. Flagger scales it to zero between releases.
	case c.noBackendReasons[name] != "" && !c.FromManifests:
		// The backend's Service has no usable endpoint. In manifests, only the Service gets a finding for that.
		c.addFinding(model.BackendNotReady, Broken, "Ingress", ing.Name, field+".name",
			fmt.Sprintf("its backend is Service %s, and %s", name, c.noBackendReasons[name]))
	case ing.Served:
		ref := model.ObjectRef{Kind: "Ingress", ObjectName: ing.Name}
		port := route.BackendPort(c.Snapshot, ing, b)
		const managed = true
		c.checkBackendPolicies(ref, field+".name", name, port, managed)

		// minato knows which protocol the proxy sends only if the controller understands ingress-nginx's annotations.
		main := c.ingressWithBackendSettings(ing, b)
		if _, likelyNginx := c.Ingresses().IsNginxCompatible(main); likelyNginx && !main.Passthrough &&
			len(main.Findings) == 0 {
			hop := c.Ingresses().BackendHop(main, main.Policy().Upstream)
			c.checkBackendProtocol(ref, field+".port", hop, c.Snapshot.Service(name), port)
		}
	}
}

// addIngressNotes adds a note for each part of an Ingress that has no effect. In a cluster that is read only through
// its API, another controller may serve the Ingress, so notes about minato's own limits are left out.
func (c ingressCheck) addIngressNotes(i *model.Ingress, findings model.Findings) {
	for _, f := range findings {
		if f.Cause.Kind == model.KindAnnotation {
			continue // reportAnnotationErrors has reported it
		}

		include := !c.APIOnly // another controller may support what minato does not
		switch f.Code {
		case model.BackendMissing, model.BackendPortMissing, model.BackendInvalid, model.CertificateMissing:
			include = false // already reported as findings
		case model.PathHidden:
			include = false
			if _, likelyNginx := c.Ingresses().IsNginxCompatible(i); likelyNginx {
				c.addFinding(f.Code, Doubtful, "Ingress", i.Name, "spec.rules", f.Text, f.Fix)
			}
		case model.PathTaken: // in other controllers, paths conflict only within one IngressClass
			older := c.Snapshot.Ingress(f.Cause.ObjectName)
			include = include || (older != nil && older.Class == i.Class)
		case model.SettingIgnored: // in ingress-nginx too, the main Ingress overrides a canary's settings
			include = include || (i.Canary != nil && f.Cause.Kind == "Ingress")
		case model.CanaryUnused, model.ValueInvalid:
			include = true
		}

		if include {
			c.addFinding(f.Code, Note, "Ingress", i.Name, "", f.Text)
		}
	}
}
