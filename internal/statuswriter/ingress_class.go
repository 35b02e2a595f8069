package statuswriter

import (
	"fmt"
	"net/netip"
	"slices"
	"time"

	"minato/internal/loadbalancer/ipam"
	"minato/internal/model"
)

// statusDecision says which status to write to all Ingresses behind one proxy Service.
type statusDecision struct {
	status          ingressStatus
	keepStatus      bool   // leave the current status of the Ingresses unchanged
	noAddressReason string // why the Ingresses have no address, if that is a problem
}

// decideClassStatus returns the status for the Ingresses of a class that has its own Service. It never falls back to
// node addresses. If the Service has no address yet, wait is how much longer it may take.
func (w *IngressWriter) decideClassStatus(
	s *model.Snapshot, class string,
) (decision statusDecision, wait time.Duration) {
	name := model.ClassService(class)
	svc := s.Service(name)
	decision.noAddressReason = w.plan.UnreachableReason(class)
	if decision.noAddressReason != "" {
		decision.keepStatus = svc != nil // the Service may point at Ingress pods, which write the status themselves
	} else if svc.HasReadyBackend() {
		decision.status = (&IngressPods{Service: name}).desiredStatus(s)
		decision.status.addrs = w.withoutFormerNetworkAddrs(s, decision.status.addrs, svc)
	}

	if !decision.status.isEmpty() {
		delete(w.noAddressSince, class)
		return decision, 0
	}

	// The class has no address. Give its Service ReportDelay to get one before reporting that.
	if w.noAddressSince[class].IsZero() {
		w.noAddressSince[class] = time.Now()
	}

	wait = w.cfg.ReportDelay - time.Since(w.noAddressSince[class])
	if wait > 0 {
		return statusDecision{keepStatus: true}, wait
	}
	if decision.noAddressReason == "" {
		decision.noAddressReason = fmt.Sprintf("it has no address, because Service %s has none, or no ready endpoint; see "+
			"`kubectl -n %s describe service %s`", name, name.Namespace, name.Name)
	}
	return decision, 0
}

// withoutFormerNetworkAddrs returns addrs without those load balancer addresses of svc that are in a subnet that the
// nodes have moved out of.
func (w *IngressWriter) withoutFormerNetworkAddrs(
	s *model.Snapshot, addrs []netip.Addr, svc *model.Service,
) []netip.Addr {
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
