package statuswriter

import (
	"slices"
	"time"

	"minato/internal/model"
)

// ingressNginxRestartTimeout is how long ingress-nginx may have no pods before minato considers it gone, and writes its
// own address into the status of the Ingresses.
const ingressNginxRestartTimeout = 2 * time.Minute

// ingressNginxTracker tracks the ingress-nginx installations whose classes minato has taken over.
type ingressNginxTracker struct {
	// noBackendsSince maps a class to the time when its ingress-nginx Service lost its last pod. The time is zero while
	// the Service has pods. A class whose Service never had pods has no entry.
	noBackendsSince map[string]time.Time
}

// inheritedStatuses holds, by IngressClass, the address of ingress-nginx that the class's Ingresses must keep because
// clients still use it. An empty status means that ingress-nginx still writes the status, so minato must not.
type inheritedStatuses map[string]ingressStatus

// forIngress returns the status that an Ingress inherits from ingress-nginx, and whether it inherits one.
func (is inheritedStatuses) forIngress(i *model.Ingress) (status ingressStatus, ok bool) {
	if i.TakenOverConfig != nil {
		status, ok = is[i.TakenOverConfig.Class]
	}
	return status, ok
}

// statusesByClass derives the inherited statuses from the Services of ingress-nginx. proxySvc is minato's own Service.
// If ingress-nginx has just lost its pods, requeueAfter is the rest of ingressNginxRestartTimeout.
func (p *ingressNginxTracker) statusesByClass(
	s *model.Snapshot, proxySvc model.ServiceName,
) (byClass inheritedStatuses, requeueAfter time.Duration) {
	byClass = inheritedStatuses{}
	if p.noBackendsSince == nil {
		p.noBackendsSince = map[string]time.Time{}
	}

	for _, c := range s.TakenOverConfigs {
		publishSvc := s.Service(c.PublishService())
		// Also look for pods behind the admission webhook's Service. With hostNetwork, ingress-nginx may have no other.
		webhook := s.Service(model.ServiceName{Namespace: c.ConfigMap.Namespace, Name: c.ConfigMap.Name + "-admission"})
		lostAt, hadBackends := p.noBackendsSince[c.Class]

		switch {
		case c.PublishService() == proxySvc:
			// --publish-service already names minato's Service, so there is nothing to inherit.
		case selectsPods(publishSvc) || selectsPods(webhook):
			// ingress-nginx still has pods, which write the status.
			p.noBackendsSince[c.Class] = time.Time{}
			byClass[c.Class] = ingressStatus{}
		case hasSliceManagedBy(publishSvc, proxySvc.Name):
			// The Service of ingress-nginx was migrated to minato's pods, so publish its address.
			p.noBackendsSince[c.Class] = time.Time{}
			byClass[c.Class] = statusFromPublishService(s, publishSvc)
		case hadBackends:
			// ingress-nginx has lost its pods. It may be restarting, so leave the status alone for a while.
			if lostAt.IsZero() {
				p.noBackendsSince[c.Class] = time.Now()
			}
			remaining := ingressNginxRestartTimeout - time.Since(p.noBackendsSince[c.Class])
			if remaining > 0 {
				byClass[c.Class] = ingressStatus{}
				requeueAfter = shorterWait(requeueAfter, remaining)
			}
		}
	}
	return byClass, requeueAfter
}

// selectsPods reports whether the selector of svc matches any pod, ready or not. svc may be nil.
func selectsPods(svc *model.Service) bool {
	return svc != nil && slices.ContainsFunc(svc.Slices, func(s *model.BackendSlice) bool {
		return s.ManagedBy == model.SelectorController && len(s.Backends) > 0
	})
}

// statusFromPublishService returns the Ingress status that ingress-nginx would derive from svc, its --publish-service.
func statusFromPublishService(s *model.Snapshot, svc *model.Service) ingressStatus {
	status := (&IngressPods{Service: svc.Name}).desiredStatus(s)
	if len(svc.ClusterIPs) > 0 && (svc.Type == model.TypeClusterIP || slices.Equal(status.addrs, svc.ClusterIPs)) {
		return ingressStatus{addrs: svc.ClusterIPs[:1]}
	}
	return status
}
