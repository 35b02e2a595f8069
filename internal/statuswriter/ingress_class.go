package statuswriter

import (
	"fmt"
	"net/netip"
	"slices"
	"time"

	"minato/internal/loadbalancer/ipam"
	"minato/internal/model"
)

// location is what the Ingresses at one address get.
type location struct {
	status  ingressStatus
	keep    bool   // their status stays as it is
	nowhere string // why they have no address
}

// locateClass returns the own address of a class. The addresses of nodes never replace it. wait is how long its
// Service still has to get one.
func (w *IngressWriter) locateClass(s *model.Snapshot, class string) (at location, wait time.Duration) {
	name := model.ClassService(class)
	svc := s.Service(name)
	at.nowhere = w.plan.UnreachableReason(class)
	if at.nowhere != "" {
		at.keep = svc != nil // it may lead to Ingress pods, which write the status
	} else if svc.HasReadyBackend() {
		at.status = (&IngressPods{Service: name}).status(s)
		at.status.addrs = w.withoutStranded(s, at.status.addrs, svc)
	}

	if !at.status.empty() {
		delete(w.lostAt, class)
		return at, 0
	}
	if w.lostAt[class].IsZero() {
		w.lostAt[class] = time.Now()
	}

	wait = w.cfg.ReportDelay - time.Since(w.lostAt[class])
	if wait > 0 {
		return location{keep: true}, wait
	}
	if at.nowhere == "" {
		at.nowhere = fmt.Sprintf("it has no address, because Service %s has none, or no ready endpoint; see "+
			"`kubectl -n %s describe service %s`", name, name.Namespace, name.Name)
	}
	return at, 0
}

// withoutStranded leaves out the load balancer addresses of a Service that are in a network which the nodes have left.
func (w *IngressWriter) withoutStranded(s *model.Snapshot, addrs []netip.Addr, of *model.Service) []netip.Addr {
	return slices.DeleteFunc(slices.Clone(addrs), func(a netip.Addr) bool {
		_, _, stranded := ipam.ExplainOutsideSubnet(s.LoadBalancing, w.cfg.FormerNetworks, a)
		return stranded && slices.Contains(of.LoadBalancerAddrs, a)
	})
}

// published returns the status that --publish-status-address of its class gives to an Ingress; empty without the flag.
func published(i *model.Ingress) (status ingressStatus) {
	if i.TakenOverConfig == nil {
		return status
	}
	for _, text := range i.TakenOverConfig.Flags.PublishAddresses {
		if a, err := netip.ParseAddr(text); err == nil {
			status.addrs = append(status.addrs, a)
		} else {
			status.hosts = append(status.hosts, text)
		}
	}
	return status
}

// logClasses logs each problem of a class when it appears. Only the administrator can solve it, so Ingresses get no
// Event.
func (w *IngressWriter) logClasses(s *model.Snapshot) {
	now := map[classProblem]bool{}
	for _, c := range s.TakenOverConfigs {
		for _, text := range w.plan.ClassProblems(c).Texts() {
			p := classProblem{c.Class, text}
			now[p] = true
			if !w.classProblems[p] {
				w.cfg.Log.Warn("a setting of ingress-nginx does not work as it is written", "class", c.Class, "error", text)
			}
		}
	}
	w.classProblems = now
}

type classProblem struct{ class, text string }
