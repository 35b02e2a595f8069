package policy

import (
	"fmt"

	"minato/internal/model"
	"minato/internal/model/netpol"
)

// ClosedPort says so if NetworkPolicies let no client reach any backend at a port of a Service; empty otherwise.
func (f *Facts) ClosedPort(s *model.Service, port model.Port) (reason, advice string) {
	policies := f.policies(s.Name.Namespace)
	closed, last, target := f.closed(s, port, func(to party, target uint16) netpol.Decision {
		return netpol.Admits(policies, to.Pod, target, port.Protocol)
	})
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

// ClosedToProxy says so if `minato up` keeps its proxy from all backends at a port of a Service; empty otherwise.
func (f *Facts) ClosedToProxy(s *model.Service, port model.Port) string {
	if f.world.Engine == nil || !f.world.Enforced {
		return ""
	}
	closed, _, target := f.closed(s, port, func(to party, target uint16) netpol.Decision {
		proxy := f.inFamily(f.ownProxy(""), to.Addrs.Addr().Is6())
		return netpol.Decide(f.policies(s.Name.Namespace), netpol.Ingress,
			netpol.Connection{From: proxy.End, To: to.End, Port: target, Protocol: port.Protocol})
	})
	if target == 0 {
		return ""
	}
	return fmt.Sprintf("the proxy may not connect to port %d of the pods of Service %s, because of %s", target, s.Name,
		named(policyNames(closed.Policies)))
}

// closed returns the last backend at a port, if decide denies all of them. Otherwise target is 0.
func (f *Facts) closed(s *model.Service, port model.Port,
	decide func(to party, target uint16) netpol.Decision) (closed netpol.Decision, last party, target uint16) {
	if len(f.policies(s.Name.Namespace)) == 0 {
		return closed, last, 0
	}
	f.preload(s)
	for b := range s.Backends(port.Name, port.Protocol) {
		if b.Target == "" || b.Addr.Port() == 0 {
			return closed, last, 0
		}
		last, target = f.podNamed(b.Target, b.NodeName), b.Addr.Port()
		last.Addrs = single(b.Addr.Addr())
		if closed = decide(last, target); closed.Allowed != netpol.No {
			return closed, last, 0
		}
	}
	return closed, last, target
}
