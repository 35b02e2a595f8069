package statuswriter

import (
	"slices"
	"time"

	"minato/internal/model"
)

// restartTime is how long ingress-nginx may be without a pod before its Ingresses get the address of minato's Service.
const restartTime = 2 * time.Minute

// predecessors follows the installations of ingress-nginx whose classes are taken over.
type predecessors struct {
	// lostAt says, by class, since when the Service of ingress-nginx leads nowhere; zero: it still leads to pods. It
	// lacks the classes whose Service has never done so.
	lostAt map[string]time.Time
}

// inherited has the status of each class whose clients use the address of ingress-nginx. An empty one is not to be
// written, because ingress-nginx writes it.
type inherited map[string]ingressStatus

// of returns the status that an Ingress inherits, if it does.
func (all inherited) of(i *model.Ingress) (status ingressStatus, ok bool) {
	if i.TakenOverConfig != nil {
		status, ok = all[i.TakenOverConfig.Class]
	}
	return status, ok
}

// statuses looks at the Services of ingress-nginx. again is the time after which the result changes by itself.
func (p *predecessors) statuses(s *model.Snapshot, own model.ServiceName) (byClass inherited, again time.Duration) {
	byClass = (inherited{})
	if p.lostAt == nil {
		p.lostAt = map[string]time.Time{}
	}

	for _, c := range s.TakenOverConfigs {
		front := s.Service(c.PublishService())
		// In the host's network, ingress-nginx may have no other Service than that of its webhook.
		webhook := s.Service(model.ServiceName{Namespace: c.ConfigMap.Namespace, Name: c.ConfigMap.Name + "-admission"})
		switch lost, seen := p.lostAt[c.Class]; {
		case c.PublishService() == own:
		case selectsPods(front) || selectsPods(webhook):
			p.lostAt[c.Class], byClass[c.Class] = time.Time{}, ingressStatus{}
		case hasSliceOf(front, own.Name):
			p.lostAt[c.Class], byClass[c.Class] = time.Time{}, publishedBy(s, front)
		case seen:
			if lost.IsZero() {
				p.lostAt[c.Class] = time.Now()
			}
			if left := restartTime - time.Since(p.lostAt[c.Class]); left > 0 {
				byClass[c.Class], again = ingressStatus{}, earlier(again, left)
			}
		}
	}
	return byClass, again
}

// selectsPods reports whether the selector of a Service, which may be nil, finds a pod, ready or not.
func selectsPods(svc *model.Service) bool {
	return svc != nil && slices.ContainsFunc(svc.Slices, func(s *model.BackendSlice) bool {
		return s.ManagedBy == model.SelectorController && len(s.Backends) > 0
	})
}

// publishedBy returns the status that ingress-nginx takes from its Service.
func publishedBy(s *model.Snapshot, svc *model.Service) ingressStatus {
	status := (&IngressPods{Service: svc.Name}).status(s)
	if len(svc.ClusterIPs) > 0 && (svc.Type == model.TypeClusterIP || slices.Equal(status.addrs, svc.ClusterIPs)) {
		return ingressStatus{addrs: svc.ClusterIPs[:1]}
	}
	return status
}
