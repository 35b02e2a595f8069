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
	status          ingressStatus
	keepStatus      bool   // their status stays as it is
	noAddressReason string // why they have no address
}

// locateClass returns the own address of a class. The addresses of nodes never replace it. wait is how long its
// Service still has to get one.
func (w *IngressWriter) locateClass(s *model.Snapshot, class string) (loc location, wait time.Duration) {
	name := model.ClassService(class)
	svc := s.Service(name)
	loc.noAddressReason = w.plan.UnreachableReason(class)
	if loc.noAddressReason != "" {
		loc.keepStatus = svc != nil // it may lead to Ingress pods, which write the status
	} else if svc.HasReadyBackend() {
		loc.status = (&IngressPods{Service: name}).desiredStatus(s)
		loc.status.addrs = w.withoutStranded(s, loc.status.addrs, svc)
	}

	if !loc.status.isEmpty() {
		delete(w.noAddressSince, class)
		return loc, 0
	}
	if w.noAddressSince[class].IsZero() {
		w.noAddressSince[class] = time.Now()
	}

	wait = w.cfg.ReportDelay - time.Since(w.noAddressSince[class])
	if wait > 0 {
		return location{keepStatus: true}, wait
	}
	if loc.noAddressReason == "" {
		loc.noAddressReason = fmt.Sprintf("it has no address, because Service %s has none, or no ready endpoint; see "+
			"`kubectl -n %s describe service %s`", name, name.Namespace, name.Name)
	}
	return loc, 0
}

// withoutStranded leaves out the load balancer addresses of a Service that are in a network which the nodes have left.
func (w *IngressWriter) withoutStranded(s *model.Snapshot, addrs []netip.Addr, svc *model.Service) []netip.Addr {
	return slices.DeleteFunc(slices.Clone(addrs), func(a netip.Addr) bool {
		_, _, stranded := ipam.ExplainOutsideSubnet(s.LoadBalancing, w.cfg.FormerNetworks, a)
		return stranded && slices.Contains(svc.LoadBalancerAddrs, a)
	})
}

// statusFromPublishFlag returns the status that --publish-status-address of its class gives to an Ingress; empty without the flag.
func statusFromPublishFlag(i *model.Ingress) (status ingressStatus) {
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

// logClassProblems logs each problem of a class when it appears. Only the administrator can solve it, so Ingresses get no
// Event.
func (w *IngressWriter) logClassProblems(s *model.Snapshot) {
	current := map[classProblem]bool{}
	for _, c := range s.TakenOverConfigs {
		for _, text := range w.plan.ClassProblems(c).Texts() {
			p := classProblem{c.Class, text}
			current[p] = true
			if !w.loggedClassProblems[p] {
				w.cfg.Log.Warn("a setting of ingress-nginx does not work as it is written", "class", c.Class, "error", text)
			}
		}
	}
	w.loggedClassProblems = current
}

type classProblem struct{ class, text string }
