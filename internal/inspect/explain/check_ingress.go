package explain

import (
	"fmt"

	"minato/internal/model"
	"minato/internal/route"
)

func (c *checker) ingress(i *model.Ingress) {
	if why, advice, certain := c.unclaimed(i); why != "" {
		c.found(model.ClassUnserved, severityOf(certain), "Ingress", i.Name, "spec.ingressClassName", why, advice...)
	}
	seen := map[model.IngressBackend]bool{}
	check := func(b model.IngressBackend, field string) {
		if !seen[b] && b.Service != "" {
			c.ingressBackend(i, b, field)
		}
		seen[b] = true
	}
	if i.Default != nil {
		check(*i.Default, "spec.defaultBackend.service")
	}
	for r, rule := range i.Rules {
		for p, path := range rule.Paths {
			check(path.Backend, fmt.Sprintf("spec.rules[%d].http.paths[%d].backend.service", r, p))
		}
	}
	if all := c.routes("").Findings(i.Name); (!c.Foreign || !i.Adopted) && i.Served && all.Has(model.Closed) {
		c.found(model.Closed, Broken, "Ingress", i.Name, "metadata.annotations", "it asks for protection that minato "+
			"cannot give, so its requests are refused", all.Texts()...)
	} else if i.Served {
		c.ingressNotes(i, all)
	}
	c.unchecked(c.unreadFor(i).Texts()...)
	if why := c.authFailure(&i.Policy); why != "" && i.Served {
		c.found(model.AuthUnreachable, Broken, "Ingress", i.Name, "metadata.annotations", "its requests get error 500: "+why)
	}
	for k, t := range i.TLS {
		if !c.Foreign && i.Served && !i.Passthrough && t.Secret != "" && t.Certificate == nil {
			c.found(model.CertificateMissing, Doubtful, "Ingress", i.Name, fmt.Sprintf("spec.tls[%d].secretName", k),
				fmt.Sprintf("Secret %s has no certificate, so clients get the default one", t.Secret))
		}
	}
}

// byAnnotation is the port of a backend that AWS's controller takes from an annotation instead of a Service.
const byAnnotation = "use-annotation"

func (c *checker) ingressBackend(i *model.Ingress, b model.IngressBackend, field string) {
	name := model.ServiceName{Namespace: i.Name.Namespace, Name: b.Service}
	switch problem := route.BackendProblem(c.Snapshot, i, b); {
	case b.PortName == byAnnotation:
	case problem.Is(model.BackendMissing):
		c.found(problem.Code, Broken, "Ingress", i.Name, field+".name", fmt.Sprintf("there is no Service %s", name),
			c.missingBackend(name)...).Cause = problem.Cause
	case problem.Is(model.BackendPortMissing):
		lenient := *i // an unknown controller may take a targetPort, as ingress-nginx does
		lenient.TargetPorts = c.Foreign && i.Adopted
		c.found(problem.Code, severityOf(route.BackendProblem(c.Snapshot, &lenient, b) != nil), "Ingress", i.Name,
			field+".port", fmt.Sprintf("backend %s names no TCP port of Service %s", b, name),
			"its ports are "+portList(c.Snapshot.Service(name)))
	case problem != nil && !c.Foreign:
		c.found(problem.Code, Broken, "Ingress", i.Name, field+".name", problem.Text)
	case c.broken[name] != "" && !c.Planned: // in manifests, one mistake should have one finding
		c.found(model.BackendNotReady, Broken, "Ingress", i.Name, field+".name",
			fmt.Sprintf("its backend is Service %s, and %s", name, c.broken[name]))
	}
}

// ingressNotes lists the parts of an Ingress that have no effect.
func (c *checker) ingressNotes(i *model.Ingress, all model.Findings) {
	for _, f := range all {
		listed := !c.Foreign // another controller may support what minato does not
		switch f.Code {
		case model.BackendMissing, model.BackendPortMissing, model.BackendInvalid, model.CertificateMissing:
			listed = false // they are no mere notes
		case model.PathTaken: // in another cluster, one table stands for the controllers of all classes
			older := c.Snapshot.Ingress(f.Cause.ObjectName)
			listed = listed || older != nil && older.Class == i.Class
		case model.CanaryUnused, model.ValueInvalid:
			listed = true
		}
		if listed {
			c.found(f.Code, Note, "Ingress", i.Name, "", f.Text)
		}
	}
}
