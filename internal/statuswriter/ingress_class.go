package statuswriter

import (
	"fmt"
	"net/netip"
	"slices"
	"time"

	"minato/internal/loadbalancer/ipam"
	"minato/internal/model"
)

// statusDecision is the address that a group of Ingresses shares, in the form of their status.
type statusDecision struct {
	status          ingressStatus
	keepStatus      bool   // leave the current status of the Ingresses unchanged
	noAddressReason string // why the Ingresses have no address, if that is a problem
}

// decideClassStatus returns the location of a class with a dedicated address. It never falls back to node addresses. wait is
// the time that the class's Service has left to get an address.
func (w *IngressWriter) decideClassStatus(s *model.Snapshot, class string) (loc statusDecision, wait time.Duration) {
	name := model.ClassService(class)
	svc := s.Service(name)
	loc.noAddressReason = w.plan.UnreachableReason(class)
	if loc.noAddressReason != "" {
		loc.keepStatus = svc != nil // the Service may point at Ingress pods, which write the status themselves
	} else if svc.HasReadyBackend() {
		loc.status = (&IngressPods{Service: name}).desiredStatus(s)
		loc.status.addrs = w.withoutFormerNetworkAddrs(s, loc.status.addrs, svc)
	}

	if !loc.status.isEmpty() {
		delete(w.noAddressSince, class)
		return loc, 0
	}

	// The class has no address. Give its Service ReportDelay to get one before reporting that.
	if w.noAddressSince[class].IsZero() {
		w.noAddressSince[class] = time.Now()
	}

	wait = w.cfg.ReportDelay - time.Since(w.noAddressSince[class])
	if wait > 0 {
		return statusDecision{keepStatus: true}, wait
	}
	if loc.noAddressReason == "" {
		loc.noAddressReason = fmt.Sprintf("it has no address, because Service %s has none, or no ready endpoint; see "+
			"`kubectl -n %s describe service %s`", name, name.Namespace, name.Name)
	}
	return loc, 0
}

// withoutFormerNetworkAddrs returns addrs without the stranded load balancer addresses of svc. An address is stranded if the
// nodes have moved out of its network.
func (w *IngressWriter) withoutFormerNetworkAddrs(s *model.Snapshot, addrs []netip.Addr, svc *model.Service) []netip.Addr {
	return slices.DeleteFunc(slices.Clone(addrs), func(a netip.Addr) bool {
		_, _, stranded := ipam.ExplainOutsideSubnet(s.LoadBalancing, w.cfg.FormerNetworks, a)
		return stranded && slices.Contains(svc.LoadBalancerAddrs, a)
	})
}

// statusFromPublishFlag returns the status that --publish-status-address sets for the class of an Ingress. It is empty
// if the flag is not set.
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

// logClassProblems logs each new problem with the settings of a class. It records no Events on Ingresses, because only
// the administrator can fix these problems.
func (w *IngressWriter) logClassProblems(s *model.Snapshot) {
	current := map[classProblem]bool{}
	for _, c := range s.TakenOverConfigs {
		for _, text := range w.plan.ClassProblems(c).Texts() {
			p := classProblem{class: c.Class, text: text}
			current[p] = true
			if !w.loggedClassProblems[p] {
				w.cfg.Log.Warn("a setting of ingress-nginx does not work as it is written", "class", c.Class, "error", text)
			}
		}
	}
	w.loggedClassProblems = current
}

type classProblem struct{ class, text string }
