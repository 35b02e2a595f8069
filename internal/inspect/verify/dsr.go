package verify

import (
	"context"
	"time"

	corev1 "k8s.io/api/core/v1"

	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/sys/wake"
)

// maxDSRAttempts limits the attempts at the direct server return probe. A few attempts let the nodes program the new
// Service. More would only waste time on a cluster where DSR is unavailable.
const maxDSRAttempts = 4

// createDSRService creates a LoadBalancer Service with direct server return. It does so only if minato has already
// assigned addresses to the other LoadBalancer Services. So no cloud charges for it, and it cannot take an address that
// they need.
func (s *Session) createDSRService(ctx context.Context) error {
	l := &s.layout
	local := l.services[localBalancerService]
	if !s.cfg.ProbeDSR || len(l.nodes) < 2 || local == nil {
		return nil
	}
	if source.ConvertService(local).LoadBalancer.StatusAuthor != model.AuthorMinato {
		return nil
	}

	svc := newService(dsrService, corev1.ServiceTypeLoadBalancer, 80, map[string]string{sharedEndpointLabel: "true"})
	svc.Annotations = map[string]string{model.DSRAnnotation: "true"}
	svc.Spec.Ports = svc.Spec.Ports[:1]
	svc.Spec.LoadBalancerClass = local.Spec.LoadBalancerClass
	svc.Spec.ExternalTrafficPolicy = corev1.ServiceExternalTrafficPolicyLocal
	if err := s.createEachService(ctx, svc); err != nil {
		return err
	}

	start := time.Now()
	for wake.Sleep(ctx, pollInterval) == nil {
		assigned, _, err := s.readAddresses(ctx)
		if assigned || err != nil || time.Since(start) > optionalAddressTimeout {
			return err
		}
	}
	return ctx.Err()
}

// addDSRCheck adds the direct server return probe. Pods on two nodes must answer, and must see the client's address.
func (p *planner) addDSRCheck() {
	if p.services[dsrService] == nil {
		return
	}

	e := expectation{
		answers:  p.sharedPodNames(),
		source:   sourceRulePreserved,
		isDSR:    true,
		baseline: p.findCheck(kindBaseline, "node "+p.balancerEndpointNode().name),
	}
	c := p.addCheck(kindLoadBalancer, "real load balancer, direct server return", tcp, p.loadBalancerTarget(dsrService), e)
	c.probe.Count = balancingConnections
}

func dsrFailureReason(r Result) string {
	switch r.Outcome {
	case WrongAnswer:
		return "not checked: only one node answers, as with plain Local; for a Service with the annotation, " +
			"`minato explain --from lan` says why"
	case TimedOut:
		return "connections timed out; if the other load balancers work, a switch or hypervisor may filter direct replies"
	}
	return "not checked: " + string(r.Outcome) + "; " + r.Reason
}
