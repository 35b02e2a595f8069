package statuswriter

import (
	"slices"
	"time"

	"minato/internal/model"
)

// predecessorRestartTimeout is how long ingress-nginx may be without a pod before its Ingresses get the address of minato's Service.
const predecessorRestartTimeout = 2 * time.Minute

// predecessorTracker follows the installations of ingress-nginx whose classes are taken over.
type predecessorTracker struct {
	// noBackendsSince says, by class, since when the Service of ingress-nginx leads nowhere; zero: it still leads to pods. It
	// lacks the classes whose Service has never done so.
	noBackendsSince map[string]time.Time
}

// inheritedStatuses has the status of each class whose clients use the address of ingress-nginx. An empty one is not to be
// written, because ingress-nginx writes it.
type inheritedStatuses map[string]ingressStatus

// forIngress returns the status that an Ingress inherits, if it does.
func (is inheritedStatuses) forIngress(i *model.Ingress) (status ingressStatus, ok bool) {
	if i.TakenOverConfig != nil {
		status, ok = is[i.TakenOverConfig.Class]
	}
	return status, ok
}

// statusesByClass looks at the Services of ingress-nginx. again is the time after which the result changes by itself.
func (p *predecessorTracker) statusesByClass(s *model.Snapshot, proxySvc model.ServiceName) (byClass inheritedStatuses, requeueAfter time.Duration) {
	byClass = (inheritedStatuses{})
	if p.noBackendsSince == nil {
		p.noBackendsSince = map[string]time.Time{}
	}

	for _, c := range s.TakenOverConfigs {
		publishSvc := s.Service(c.PublishService())
		// In the host's network, ingress-nginx may have no other Service than that of its webhook.
		webhook := s.Service(model.ServiceName{Namespace: c.ConfigMap.Namespace, Name: c.ConfigMap.Name + "-admission"})
		switch lost, seen := p.noBackendsSince[c.Class]; {
		case c.PublishService() == proxySvc:
		case selectsPods(publishSvc) || selectsPods(webhook):
			p.noBackendsSince[c.Class], byClass[c.Class] = time.Time{}, ingressStatus{}
		case hasSliceOf(publishSvc, proxySvc.Name):
			p.noBackendsSince[c.Class], byClass[c.Class] = time.Time{}, statusFromPublishService(s, publishSvc)
		case seen:
			if lost.IsZero() {
				p.noBackendsSince[c.Class] = time.Now()
			}
			if left := predecessorRestartTimeout - time.Since(p.noBackendsSince[c.Class]); left > 0 {
				byClass[c.Class], requeueAfter = ingressStatus{}, shorterWait(requeueAfter, left)
			}
		}
	}
	return byClass, requeueAfter
}

// selectsPods reports whether the selector of a Service, which may be nil, finds a pod, ready or not.
func selectsPods(svc *model.Service) bool {
	return svc != nil && slices.ContainsFunc(svc.Slices, func(s *model.BackendSlice) bool {
		return s.ManagedBy == model.SelectorController && len(s.Backends) > 0
	})
}

// statusFromPublishService returns the status that ingress-nginx takes from its Service.
func statusFromPublishService(s *model.Snapshot, svc *model.Service) ingressStatus {
	status := (&IngressPods{Service: svc.Name}).desiredStatus(s)
	if len(svc.ClusterIPs) > 0 && (svc.Type == model.TypeClusterIP || slices.Equal(status.addrs, svc.ClusterIPs)) {
		return ingressStatus{addrs: svc.ClusterIPs[:1]}
	}
	return status
}
