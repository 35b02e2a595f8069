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

// IngressPods describes Ingress proxies that run as ordinary pods and serve only some classes.
type IngressPods struct {
	Service      model.ServiceName // the Service that exposes the pods
	UseHostPorts bool              // the pods also bind ports 80 and 443 of their nodes
}

// ingressStatus is status.loadBalancer of an Ingress.
type ingressStatus struct {
	addrs []netip.Addr
	hosts []string
	// lostHosts are the hosts of the rules that belong to another namespace. Saving them keeps an older Ingress from
	// taking them after a restart.
	lostHosts []string
}

func statusOf(i *model.Ingress) ingressStatus {
	return ingressStatus{addrs: i.Addrs, hosts: i.Hostnames, lostHosts: i.LostHosts()}
}

func (s ingressStatus) isEmpty() bool { return len(s.addrs)+len(s.hosts) == 0 }

func (s ingressStatus) equal(o ingressStatus) bool {
	return slices.Equal(s.addrs, o.addrs) && slices.Equal(s.hosts, o.hosts) && slices.Equal(s.lostHosts, o.lostHosts)
}

// withLostHosts returns the status for an Ingress with the addresses of status.
func (w *IngressWriter) withLostHosts(status ingressStatus, ing *model.Ingress) ingressStatus {
	status.lostHosts = w.plan.LostHosts(ing)
	return status
}

// desiredStatus returns the addresses at which the pods are reachable. It follows the rules of ingress-nginx's
// --publish-service, except that it prefers host ports to a ClusterIP.
func (p *IngressPods) desiredStatus(s *model.Snapshot) (status ingressStatus) {
	svc := s.Service(p.Service)
	if svc == nil {
		return status
	}

	status = ingressStatus{addrs: slices.Clone(svc.LoadBalancerAddrs), hosts: svc.LoadBalancerHosts}
	for _, f := range svc.Frontends {
		if f.Kind == model.ExternalIP && !slices.Contains(status.addrs, f.Addr.Addr()) {
			status.addrs = append(status.addrs, f.Addr.Addr())
		}
	}
	if !status.isEmpty() {
		return status
	}

	switch {
	case p.UseHostPorts:
		status.addrs = readyNodeAddrs(s, svc)
	case svc.Type != model.TypeLoadBalancer:
		status.addrs = svc.ClusterIPs
	}
	return status
}

// readyNodeAddrs returns the addresses of the nodes on which svc has ready endpoints, sorted by node name.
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

// If another controller keeps overwriting an Ingress status, minato rewrites it with a backoff within these bounds.
const (
	minRepairDelay = 5 * time.Second
	maxRepairDelay = 2 * time.Minute
)

// ingressPodsState is the state that an IngressWriter keeps between reconciles if the proxies are IngressPods.
type ingressPodsState struct {
	statusByIngress      map[model.IngressName]*assignedStatus // Ingresses that the pods serve
	agentsServeIngresses bool                                  // the agents have not yet handed Ingresses over to the pods
	ingressNginx         ingressNginxTracker
	noAddressSince       time.Time // zero while the pods have an address
}

// assignedStatus tracks the status that the Ingress pods have assigned to one Ingress.
type assignedStatus struct {
	uid    string
	status ingressStatus
	// ingressAtLastWrite is the snapshot's Ingress at the time of the last write. While snapshots still have this pointer,
	// they do not show the write yet.
	ingressAtLastWrite *model.Ingress
	writtenAt          time.Time     // zero before the first write
	repairDelay        time.Duration // backoff before the same status is written again
}

// reconcileForPods is the variant of reconcile for proxies that run as pods. It leaves the status of an Ingress alone
// while the agents or ingress-nginx still write it.
func (w *IngressWriter) reconcileForPods(ctx context.Context, s *model.Snapshot,
	due bool) (requeueAfter time.Duration, err error) {
	proxySvc := w.cfg.Pods.Service
	agentsServe := IsServedByAgents(s.Service(ProxyService))
	if agentsServe && !w.pods.agentsServeIngresses {
		w.cfg.Log.Info("agents still serve Ingresses, and write their status; to finish the move, delete this Service "+
			"or let it select the Ingress pods", "service", ProxyService)
	}

	podsStatus := w.cfg.Pods.desiredStatus(s)
	if !podsStatus.isEmpty() {
		w.pods.noAddressSince = time.Time{}
	} else if w.pods.noAddressSince.IsZero() {
		w.pods.noAddressSince = time.Now()
	}

	// After the pods lose their address, keep the old status for ReportDelay. With host ports, a rollout causes such a
	// gap.
	wait := max(w.cfg.ReportDelay-time.Since(w.pods.noAddressSince), 0)

	// After a migration from ingress-nginx, clients may still use its address. Such classes keep that address.
	inherited, recheckAfter := w.pods.ingressNginx.statusesByClass(s, proxySvc)
	noAddressReason := ""
	if podsStatus.isEmpty() && wait == 0 && len(inherited) == 0 {
		noAddressReason = fmt.Sprintf(
			"it has no address, because Service %s has none; see `kubectl -n %s describe service %s`",
			proxySvc, proxySvc.Namespace, proxySvc.Name)
	}

	inputs := statusInputs{
		planVersion: w.plan.IngressVersion(),
		decisions:   fmt.Sprint(podsStatus, inherited, recheckAfter > 0, agentsServe, noAddressReason),
	}
	if inputs == w.writtenInputs && !due {
		return 0, nil // the statuses are still up to date
	}

	w.writtenInputs = statusInputs{}
	w.pods.agentsServeIngresses = agentsServe
	requeueAfter = shorterWait(wait, recheckAfter)

	var errs []error
	owned := map[model.IngressName]*assignedStatus{}
	for ing := range s.Ingresses() {
		record := w.pods.statusByIngress[ing.Name]
		if record == nil || record.uid != ing.UID {
			record = &assignedStatus{uid: ing.UID}
		}

		inheritedStatus, inherits := inherited.forIngress(ing)
		switch {
		case !ing.Served:
			// The Ingress has moved to another class. Clear its status if it is still the one written here.
			if !record.status.isEmpty() && record.status.equal(statusOf(ing)) {
				owned[ing.Name] = record
				errs = append(errs, w.writeStatus(ctx, ing, ingressStatus{}))
			}
		case wait > 0, agentsServe && writtenByAgents(s, ing), inherits && inheritedStatus.isEmpty():
			// Leave the status alone: the address may come back, or the agents or ingress-nginx still write the status.
			owned[ing.Name] = record
		default:
			owned[ing.Name] = record
			// --publish-status-address takes precedence, then the inherited status, then the pods' own address.
			status := statusFromPublishFlag(ing)
			if status.isEmpty() && inherits {
				status = inheritedStatus
			} else if status.isEmpty() {
				status = podsStatus
			}

			pause, err := w.enforceStatus(ctx, ing, record, w.withLostHosts(status, ing))
			requeueAfter = shorterWait(requeueAfter, pause)
			errs = append(errs, err)
		}
	}

	w.pods.statusByIngress = owned
	if err = errors.Join(errs...); err == nil {
		w.writtenInputs = inputs
	}

	if !agentsServe { // otherwise the agents report the problems
		w.recordProblems(s, map[string]statusDecision{"": {noAddressReason: noAddressReason}})
	}
	return requeueAfter, err
}

// writtenByAgents reports whether the agents write the status of an Ingress. Call it only while the agents serve
// Ingresses.
//
// The agents write the status for all of minato's own classes. For a class taken over from ingress-nginx, they are
// assumed to do so if the status has their addresses.
func writtenByAgents(s *model.Snapshot, i *model.Ingress) bool {
	svc := s.Service(ProxyService)
	if !i.TakenOver {
		return true
	}
	if len(i.Addrs) == 0 {
		return false
	}
	return slices.Equal(i.Addrs, svc.LoadBalancerAddrs) || slices.Equal(i.Addrs, readyNodeAddrs(s, svc))
}

// enforceStatus writes the wanted status to an Ingress, and backs off if another controller keeps overwriting it. It
// returns the time after which to check again, or 0 if the status is correct.
func (w *IngressWriter) enforceStatus(ctx context.Context, ing *model.Ingress, owned *assignedStatus,
	want ingressStatus) (requeueAfter time.Duration, err error) {
	if !owned.status.equal(want) {
		*owned = assignedStatus{uid: owned.uid, status: want}
	}

	sinceWrite := time.Since(owned.writtenAt)
	switch {
	case want.equal(statusOf(ing)):
		return 0, nil
	case owned.ingressAtLastWrite == ing && sinceWrite < minRepairDelay:
		// The snapshot still has the Ingress from before the last write. Wait for it to catch up.
		return minRepairDelay - sinceWrite, nil
	case sinceWrite < owned.repairDelay:
		return owned.repairDelay - sinceWrite, nil
	case sinceWrite > 2*maxRepairDelay: // the first write, or the first in a long time, so reset the backoff
		owned.repairDelay = 0
	default:
		owned.repairDelay = min(max(2*owned.repairDelay, minRepairDelay), maxRepairDelay)
		w.cfg.Log.Warn("another controller has overwritten the status of an Ingress; stop it, or change its class",
			"ingress", ing.Name, "status", statusOf(ing).addrs)
	}

	if err := w.writeStatus(ctx, ing, want); err != nil {
		return 0, err
	}

	owned.ingressAtLastWrite = ing
	owned.writtenAt = time.Now()
	return minRepairDelay, nil // check again: another controller may undo the write before a snapshot shows it
}
