package statuswriter

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"minato/internal/model"
)

// IngressPods says that the proxies are ordinary pods, which serve only some classes.
type IngressPods struct {
	Service      model.ServiceName // in front of them
	UseHostPorts bool              // they also have ports 80 and 443 of their nodes
}

// ingressStatus is status.loadBalancer of an Ingress.
type ingressStatus struct {
	addrs []netip.Addr
	hosts []string
}

func statusOf(i *model.Ingress) ingressStatus { return ingressStatus{i.Addrs, i.Hostnames} }

func (s ingressStatus) isEmpty() bool { return len(s.addrs)+len(s.hosts) == 0 }

func (s ingressStatus) equal(o ingressStatus) bool {
	return slices.Equal(s.addrs, o.addrs) && slices.Equal(s.hosts, o.hosts)
}

// desiredStatus returns where the pods are reachable. It is what ingress-nginx takes from its Service (--publish-service), but
// host ports come before a ClusterIP.
func (p *IngressPods) desiredStatus(s *model.Snapshot) (status ingressStatus) {
	svc := s.Service(p.Service)
	if svc == nil {
		return status
	}

	status = ingressStatus{slices.Clone(svc.LoadBalancerAddrs), svc.LoadBalancerHosts}
	for _, f := range svc.Frontends {
		if f.Kind == model.ExternalIP && !slices.Contains(status.addrs, f.Addr.Addr()) {
			status.addrs = append(status.addrs, f.Addr.Addr())
		}
	}

	switch {
	case !status.isEmpty():
	case p.UseHostPorts:
		status.addrs = readyNodeAddrs(s, svc)
	case svc.Type != model.TypeLoadBalancer:
		status.addrs = svc.ClusterIPs
	}
	return status
}

// readyNodeAddrs returns the addresses of the nodes with ready endpoints of a Service, in the order of the nodes' names.
func readyNodeAddrs(s *model.Snapshot, svc *model.Service) (addrs []netip.Addr) {
	var names []string
	for b := range svc.AllBackends() {
		if b.Ready {
			names = append(names, b.NodeName)
		}
	}
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		if n := s.NodeByName(name); n != nil {
			addrs = append(addrs, n.Addrs...)
		}
	}
	return addrs
}

// If another controller overwrites a status again and again, the pauses between repairs grow from the first of these
// times to the second.
const (
	minRepairDelay = 5 * time.Second
	maxRepairDelay = 2 * time.Minute
)

// podsState is what an IngressWriter remembers with IngressPods.
type podsState struct {
	owned            map[model.IngressName]*ownedStatus // of the Ingresses that are served here
	yieldingToAgents bool                               // to agents
	predecessors     predecessorTracker
	noAddressSince   time.Time // since when the pods have no address; zero: they have one
}

// ownedStatus is the status that the pods have given to an Ingress.
type ownedStatus struct {
	uid         string
	status      ingressStatus
	replaced    *model.Ingress // the version that the last write replaced
	writtenAt   time.Time      // of the last write; zero: there was none
	repairDelay time.Duration  // before the same status is written again
}

// reconcileForPods is round for IngressPods.
func (w *IngressWriter) reconcileForPods(ctx context.Context, s *model.Snapshot,
	due bool) (requeueAfter time.Duration, err error) {
	proxySvc := w.cfg.Pods.Service
	agentsServe := IsServedByAgents(s.Service(ProxyService))
	if agentsServe && !w.pods.yieldingToAgents {
		w.cfg.Log.Info("agents still serve Ingresses, and write their status; to finish the move, delete this Service "+
			"or let it select the Ingress pods", "service", ProxyService)
	}

	want := w.cfg.Pods.desiredStatus(s)
	noAddressReason := ""
	if !want.isEmpty() {
		w.pods.noAddressSince = time.Time{}
	} else if w.pods.noAddressSince.IsZero() {
		w.pods.noAddressSince = time.Now()
	}

	// The status stays for a moment without an address, so that a rollout with host ports does not empty it.
	wait := max(w.cfg.ReportDelay-time.Since(w.pods.noAddressSince), 0)
	inherited, recheckAfter := w.pods.predecessors.statusesByClass(s, proxySvc)
	if want.isEmpty() && wait == 0 && len(inherited) == 0 {
		noAddressReason = fmt.Sprintf("it has no address, because Service %s has none; see `kubectl -n %s describe service %s`",
			proxySvc, proxySvc.Namespace, proxySvc.Name)
	}

	state := ingressState{w.plan.IngressVersion(), fmt.Sprint(want, inherited, recheckAfter > 0, agentsServe, noAddressReason)}
	if state == w.writtenState && !due {
		return 0, nil // only endpoints have changed
	}

	w.writtenState, w.pods.yieldingToAgents, requeueAfter = ingressState{}, agentsServe, shorterWait(wait, recheckAfter)
	var errs []error
	owned := map[model.IngressName]*ownedStatus{}
	for ing := range s.Ingresses() {
		record := w.pods.owned[ing.Name]
		if record == nil || record.uid != ing.UID {
			record = &ownedStatus{uid: ing.UID}
		}

		switch theirs, inherits := inherited.forIngress(ing); {
		case !ing.Served:
			if !record.status.isEmpty() && record.status.equal(statusOf(ing)) { // its class has changed
				owned[ing.Name] = record
				errs = append(errs, w.writeStatus(ctx, ing, ingressStatus{}))
			}
		case wait > 0, agentsServe && writtenByAgents(s, ing), inherits && theirs.isEmpty():
			owned[ing.Name] = record
		default:
			owned[ing.Name] = record
			status := statusFromPublishFlag(ing)
			if status.isEmpty() && inherits {
				status = theirs
			} else if status.isEmpty() {
				status = want
			}
			pause, err := w.enforceStatus(ctx, ing, record, status)
			requeueAfter = shorterWait(requeueAfter, pause)
			errs = append(errs, err)
		}
	}

	w.pods.owned = owned
	if err = errors.Join(errs...); err == nil {
		w.writtenState = state
	}
	if !agentsServe { // otherwise the agents report the problems
		w.recordProblems(s, map[string]location{"": {noAddressReason: noAddressReason}})
	}
	return requeueAfter, err
}

// writtenByAgents reports whether agents that serve Ingresses write the status of this one. They serve all of minato's
// own classes. Only the status tells whether they have taken over another class.
func writtenByAgents(s *model.Snapshot, i *model.Ingress) bool {
	svc := s.Service(ProxyService)
	return !i.TakenOver ||
		(len(i.Addrs) > 0 && (slices.Equal(i.Addrs, svc.LoadBalancerAddrs) || slices.Equal(i.Addrs, readyNodeAddrs(s, svc))))
}

// enforceStatus gives an Ingress its status, or returns the time until it may try again.
func (w *IngressWriter) enforceStatus(ctx context.Context, ing *model.Ingress, owned *ownedStatus,
	want ingressStatus) (requeueAfter time.Duration, err error) {
	if !owned.status.equal(want) {
		*owned = ownedStatus{uid: owned.uid, status: want}
	}

	switch since := time.Since(owned.writtenAt); {
	case want.equal(statusOf(ing)):
		return 0, nil
	case owned.replaced == ing && since < minRepairDelay: // the last write is in no snapshot yet
		return minRepairDelay - since, nil
	case since < owned.repairDelay:
		return owned.repairDelay - since, nil
	case since > 2*maxRepairDelay:
		owned.repairDelay = 0
	default:
		owned.repairDelay = min(max(2*owned.repairDelay, minRepairDelay), maxRepairDelay)
		w.cfg.Log.Warn("another controller has overwritten the status of an Ingress; stop it, or change its class",
			"ingress", ing.Name, "status", statusOf(ing).addrs)
	}

	if err := w.writeStatus(ctx, ing, want); err != nil {
		return 0, err
	}

	owned.replaced = ing
	owned.writtenAt = time.Now()
	return minRepairDelay, nil // if the write is undone at once, no snapshot may show it
}
