package policy

import (
	"fmt"

	"minato/internal/model"
	"minato/internal/model/netpol"
)

// ClosedPort says so if NetworkPolicies let no client reach any backend at a port of a Service; empty otherwise.
func (f *Facts) ClosedPort(s *model.Service, port model.Port) (reason, advice string) {
	policies := f.policies(s.Name.Namespace)
	if len(policies) == 0 {
		return "", ""
	}
	f.preload(s)
	var closed netpol.Decision
	var last party
	var target uint16
	for b := range s.Backends(port.Name, port.Protocol) {
		if b.Target == "" || b.Addr.Port() == 0 {
			return "", ""
		}
		last, target = f.podNamed(b.Target, b.NodeName), b.Addr.Port()
		if closed = netpol.Admits(policies, last.Pod, target, port.Protocol); closed.Allowed != netpol.No {
			return "", ""
		}
	}
	if target == 0 {
		return "", ""
	}
	reason = fmt.Sprintf("port %d/%s: no client may connect to port %d of its pods, because of %s", port.Port,
		port.Protocol, target, named(policyNames(closed.Policies)))
	if !f.world.Enforced {
		reason += " (in a cluster that enforces NetworkPolicies; this one does not)"
	}
	advice = fmt.Sprintf("add an ingress rule for port %d/%s; `minato explain svc/%s:%d --from pod/NAMESPACE/NAME` "+
		"prints one", target, port.Protocol, s.Name, port.Port)
	if netpol.Admits(policies, last.Pod, port.Port, port.Protocol).Allowed == netpol.Yes {
		advice = fmt.Sprintf("a rule allows the Service's port %d, but NetworkPolicies see the pods' port: change it to %d",
			port.Port, target)
	}
	return reason, advice
}
