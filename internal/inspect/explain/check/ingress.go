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
	if why, advice, certain := c.Ingresses().Unclaimed(i); why != "" {
		c.found(model.ClassUnserved, severityOf(certain), "Ingress", i.Name, "spec.ingressClassName", why, advice...)
	}
	seen := map[model.IngressBackend]bool{}
	check := func(b model.IngressBackend, field string) {
		if !seen[b] && b.Service != "" {
			c.ingressBackend(i, b, field)
		}
		seen[b] = true
	}
	canaryPaths := c.Routes("").CanaryPaths(i)
	if i.Default != nil && len(canaryPaths) == 0 { // Flagger copies the default backend into a canary, without effect
		check(*i.Default, "spec.defaultBackend.service")
	}
	redirects := i.Policy().Answer != nil && len(i.Policy().Answer.Location) > 0 // the API demands backends all the same
	for r, rule := range i.Rules {
		for p, path := range rule.Paths {
			if ingress.IsCopy(canaryPaths, rule.Host, path) {
				continue // the main Ingress has its findings
			}
			if !redirects {
				check(path.Backend, fmt.Sprintf("spec.rules[%d].http.paths[%d].backend.service", r, p))
			}
			c.literalPath(i, rule, path, fmt.Sprintf("spec.rules[%d].http.paths[%d].path", r, p))
		}
	}
	if all := c.Routes("").Findings(i.Name); (!c.Foreign || !i.Adopted) && i.Served && all.Has(model.Closed) {
		c.found(model.Closed, Broken, "Ingress", i.Name, "metadata.annotations", "it asks for protection that minato "+
			"cannot give, so its requests are refused", all.Texts()...)
	} else if i.Served {
		c.ingressNotes(i, all)
	}
	c.unchecked(c.Ingresses().UnreadFor(i).Texts()...)
	if why := c.Ingresses().AuthFailure(i.Policy()); why != "" && i.Served && i.Canary == nil {
		c.found(model.AuthUnreachable, Broken, "Ingress", i.Name, "metadata.annotations", "its requests get error 500: "+why)
	}
	for k, t := range i.TLS {
		if !c.Foreign && i.Served && !i.Passthrough && t.Secret != "" && t.Certificate == nil {
			c.found(model.CertificateMissing, Doubtful, "Ingress", i.Name, fmt.Sprintf("spec.tls[%d].secretName", k),
				fmt.Sprintf("Secret %s has no certificate, so clients get the default one", t.Secret))
		} else if !c.Foreign && i.Served && !i.Passthrough && t.Certificate != nil {
			if d := c.Expired(t.Certificate, "the certificate in Secret "+t.Secret); d.Text != "" {
				c.found(model.CertificateExpired, Broken, "Ingress", i.Name, fmt.Sprintf("spec.tls[%d].secretName", k), d.Text,
					d.Fix)
			}
		}
	}
}

// mainOf returns the Ingress whose annotations say how the proxy talks to a backend of i. For a canary, that is its
// main Ingress.
func (c ingressCheck) mainOf(i *model.Ingress, b model.IngressBackend) *model.Ingress {
	for _, p := range c.Routes("").CanaryPaths(i) {
		if !p.Copied && p.Backend == b {
			return c.Snapshot.Ingress(p.Main)
		}
	}
	return i
}

// literalPath reports a path that looks like a pattern, unless some Ingress makes expressions of the paths of its host.
func (c ingressCheck) literalPath(i *model.Ingress, rule model.IngressRule, path model.IngressPath, field string) {
	ref := model.ObjectRef{Kind: "Ingress", ObjectName: i.Name}
	d, _ := cause.LiteralPattern(ref, path.Path, path.Type)
	if _, likely := c.Ingresses().LikeNginx(i); d.Text == "" || !likely || !i.Served || rule.Alias {
		return
	}
	literal := func(r *table.Rule) bool {
		return r.Source == ref && r.Written == path.Path && r.Type != model.PathRegex
	}
	h := c.Routes("").At(i.OwnAddress).Port(route.IngressPort(false)).Host(rule.Host)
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
		if p, ok := c.PodsOf(s)(b.Target); ok {
			pod = &p
		}
		sure := h
		sure.Unsure = false
		if d, certain := cause.Mismatch(sure, s, pod, b.Addr.Port()); certain {
			c.found(model.BackendProtocol, severityOf(!h.Unsure), by.Kind, by.ObjectName, field, d.Text, d.Fix)
		}
		return
	}
}

func (c ingressCheck) ingressBackend(i *model.Ingress, b model.IngressBackend, field string) {
	name := model.ServiceName{Namespace: i.Name.Namespace, Name: b.Service}
	switch problem := route.BackendProblem(c.Snapshot, i, b); {
	case b.PortName == cause.ByAnnotation:
	case problem.Is(model.BackendMissing) && i.Canary != nil: // the most similar Service is the main one
		c.found(problem.Code, Broken, "Ingress", i.Name, field+".name", problem.Text,
			"create the Service for the pods of the new version, or correct its name").Cause = problem.Cause
	case problem.Is(model.BackendMissing):
		c.found(problem.Code, Broken, "Ingress", i.Name, field+".name", fmt.Sprintf("there is no Service %s", name),
			c.Ingresses().MissingBackend(name, model.Port{Port: b.Port, Name: b.PortName})...).Cause = problem.Cause
	case problem.Is(model.BackendPortMissing):
		lenient := *i // an unknown controller may take a targetPort, as ingress-nginx does
		lenient.TargetPorts = c.Foreign && i.Adopted
		c.found(problem.Code, severityOf(route.BackendProblem(c.Snapshot, &lenient, b) != nil), "Ingress", i.Name,
			field+".port", fmt.Sprintf("backend %s names no TCP port of Service %s", b, name),
			"its ports are "+explain.PortList(c.Snapshot.Service(name))).Cause = problem.Cause
	case problem != nil && !c.Foreign:
		c.found(problem.Code, Broken, "Ingress", i.Name, field+".name", problem.Text)
	case c.broken[name] != "" && i.Canary != nil && i.Canary.Idle(): // Flagger stops its pods between releases
	case c.broken[name] != "" && !c.Planned: // in manifests, one mistake should have one finding
		c.found(model.BackendNotReady, Broken, "Ingress", i.Name, field+".name",
			fmt.Sprintf("its backend is Service %s, and %s", name, c.broken[name]))
	case i.Served:
		c.closedBackend(model.ObjectRef{Kind: "Ingress", ObjectName: i.Name}, field+".name", name,
			route.BackendPort(c.Snapshot, i, b), true)
		main := c.mainOf(i, b)
		if _, likely := c.Ingresses().LikeNginx(main); likely && !main.Passthrough && len(main.Findings) == 0 {
			c.backendProtocol(model.ObjectRef{Kind: "Ingress", ObjectName: i.Name}, field+".port",
				c.Ingresses().Hop(main, main.Policy().Upstream), c.Snapshot.Service(name), route.BackendPort(c.Snapshot, i, b))
		}
	}
}

// ingressNotes lists the parts of an Ingress that have no effect.
func (c ingressCheck) ingressNotes(i *model.Ingress, all model.Findings) {
	for _, f := range all {
		if f.Cause.Kind == model.KindAnnotation {
			continue // see checker.annotations
		}

		listed := !c.Foreign // another controller may support what minato does not
		switch f.Code {
		case model.BackendMissing, model.BackendPortMissing, model.BackendInvalid, model.CertificateMissing:
			listed = false // they are no mere notes
		case model.PathTaken: // in another cluster, one table stands for the controllers of all classes
			older := c.Snapshot.Ingress(f.Cause.ObjectName)
			listed = listed || older != nil && older.Class == i.Class
		case model.SettingIgnored: // ingress-nginx too lets the main Ingress decide for a canary
			listed = listed || i.Canary != nil && f.Cause.Kind == "Ingress"
		case model.CanaryUnused, model.ValueInvalid:
			listed = true
		}
		if listed {
			c.found(f.Code, Note, "Ingress", i.Name, "", f.Text)
		}
	}
}
