package explain

import (
	"fmt"
	"strings"

	"minato/internal/inspect/netpol"
	"minato/internal/model"
)

// closedPort reports a port of a Service at which NetworkPolicies let no client reach any backend.
func (c *checker) closedPort(s *model.Service, index int) {
	if c.Pods == nil {
		return
	}
	if c.facts == nil {
		if c.facts = newPolicyFacts(c.World); len(c.OtherPolicies) > 0 {
			c.report.NotChecked = append(c.report.NotChecked, "other policy APIs: "+strings.Join(c.OtherPolicies, ", "))
		}
	}
	policies, port := c.facts.policies(s.Name.Namespace), s.Ports[index]
	if len(policies) == 0 {
		return
	}
	c.facts.preload(s)
	var closed netpol.Decision
	var last party
	var target uint16
	for b := range s.Backends(port.Name, port.Protocol) {
		if b.Target == "" || b.Addr.Port() == 0 {
			return
		}
		last, target = c.facts.podNamed(b.Target, b.NodeName), b.Addr.Port()
		if closed = netpol.Admits(policies, last.Pod, target, port.Protocol); closed.Allowed != netpol.No {
			return
		}
	}
	if target == 0 {
		return
	}
	reason := fmt.Sprintf("port %d/%s: no client may connect to port %d of its pods, because of %s", port.Port,
		port.Protocol, target, named(policyNames(closed.Policies)))
	if !c.Enforced {
		reason += " (in a cluster that enforces NetworkPolicies; minato does not)"
	}
	advice := fmt.Sprintf("add an ingress rule for port %d/%s; `minato explain svc/%s:%d --from pod/NAMESPACE/NAME` "+
		"prints one", target, port.Protocol, s.Name, port.Port)
	if netpol.Admits(policies, last.Pod, port.Port, port.Protocol).Allowed == netpol.Yes {
		advice = fmt.Sprintf("a rule allows the Service's port %d, but NetworkPolicies see the pods' port: change it to %d",
			port.Port, target)
	}
	c.found(model.PolicyBlocks, Doubtful, "Service", s.Name, fmt.Sprintf("spec.ports[%d]", index), reason, advice)
}
