package explain

import (
	"fmt"
	"slices"

	"minato/internal/model"
	"minato/internal/route"
)

func (c *checker) ingress(i *model.Ingress) {
	if why, advice, certain := c.unclaimed(i); why != "" {
		c.found(severityOf(certain), "Ingress", i.Name, "spec.ingressClassName", why, advice...)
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
	if !c.Foreign && i.Served && i.Protection.Wanted() {
		c.found(Broken, "Ingress", i.Name, "metadata.annotations", "it asks for protection that minato cannot give, so "+
			"its requests are refused", c.routes("").Problems(i.Name)...)
	}
	if why := c.authFailure(&i.Policy); why != "" && i.Served {
		c.found(Broken, "Ingress", i.Name, "metadata.annotations", "its requests get error 500: "+why)
	}
	for k, t := range i.TLS {
		if !c.Foreign && i.Served && !i.Passthrough && t.Secret != "" && t.Certificate == nil {
			c.found(Doubtful, "Ingress", i.Name, fmt.Sprintf("spec.tls[%d].secretName", k),
				fmt.Sprintf("Secret %s has no certificate, so clients get the default one", t.Secret))
		}
	}
}

// byAnnotation is the port of a backend that AWS's controller takes from an annotation instead of a Service.
const byAnnotation = "use-annotation"

func (c *checker) ingressBackend(i *model.Ingress, b model.IngressBackend, field string) {
	name := model.ServiceName{Namespace: i.Name.Namespace, Name: b.Service}
	s := c.Snapshot.Service(name)
	has := func(p model.Port) bool {
		return p.Protocol == model.TCP && (b.Port == 0 && (b.PortName == "" || b.PortName == p.Name) || b.Port == p.Port)
	}
	switch {
	case b.PortName == byAnnotation:
	case s == nil:
		c.found(Broken, "Ingress", i.Name, field+".name", fmt.Sprintf("there is no Service %s", name),
			c.missingBackend(name)...)
	case s.Type == model.TypeExternalName:
		if problem := route.ExternalProblem(i, b, s); problem != "" && !c.Foreign {
			c.found(Broken, "Ingress", i.Name, field+".name", problem)
		}
	case !slices.ContainsFunc(s.Ports, has):
		// ingress-nginx also takes the number of a targetPort.
		target := slices.ContainsFunc(s.Ports,
			func(p model.Port) bool { return b.Port != 0 && number(p.TargetPort) == b.Port })
		c.found(severityOf(!target || !c.Foreign), "Ingress", i.Name, field+".port",
			fmt.Sprintf("backend %s names no TCP port of Service %s", b, name), "its ports are "+portList(s))
	case c.broken[name] != "" && !c.Planned: // in manifests, one mistake should have one finding
		c.found(Broken, "Ingress", i.Name, field+".name",
			fmt.Sprintf("its backend is Service %s, and %s", name, c.broken[name]))
	}
}
