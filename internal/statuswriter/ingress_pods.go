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

func (s ingressStatus) empty() bool { return len(s.addrs)+len(s.hosts) == 0 }

func (s ingressStatus) equal(o ingressStatus) bool {
	return slices.Equal(s.addrs, o.addrs) && slices.Equal(s.hosts, o.hosts)
}

// status returns where the pods are reachable. It is what ingress-nginx takes from its Service (--publish-service), but
// host ports come before a ClusterIP.
func (p *IngressPods) status(s *model.Snapshot) (status ingressStatus) {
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
	case !status.empty():
	case p.UseHostPorts:
		status.addrs = nodeAddrs(s, svc)
	case svc.Type != model.TypeLoadBalancer:
		status.addrs = svc.ClusterIPs
	}
	return status
}

// nodeAddrs returns the addresses of the nodes with ready endpoints of a Service, in the order of the nodes' names.
func nodeAddrs(s *model.Snapshot, svc *model.Service) (addrs []netip.Addr) {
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
	leastRepairPause = 5 * time.Second
	mostRepairPause  = 2 * time.Minute
)

// podsState is what an IngressWriter remembers with IngressPods.
type podsState struct {
	owned        map[model.IngressName]*ownedStatus // of the Ingresses that are served here
	yielding     bool                               // to agents
	predecessors predecessors
	lostAt       time.Time // since when the pods have no address; zero: they have one
}

// ownedStatus is the status that the pods have given to an Ingress.
type ownedStatus struct {
	uid    string
	status ingressStatus
	over   *model.Ingress // the version that the last write replaced
	at     time.Time      // of the last write; zero: there was none
	pause  time.Duration  // before the same status is written again
}

// roundForPods is round for IngressPods.
func (w *IngressWriter) roundForPods(ctx context.Context, s *model.Snapshot,
	due bool) (again time.Duration, err error) {
	front := w.cfg.Pods.Service
	yield := IsServedByAgents(s.Service(ProxyService))
	if yield && !w.pods.yielding {
		w.cfg.Log.Info("agents still serve Ingresses, and write their status; to finish the move, delete this Service "+
			"or let it select the Ingress pods", "service", ProxyService)
	}

	want := w.cfg.Pods.status(s)
	nowhere := ""
	if !want.empty() {
		w.pods.lostAt = time.Time{}
	} else if w.pods.lostAt.IsZero() {
		w.pods.lostAt = time.Now()
	}

	// The status stays for a moment without an address, so that a rollout with host ports does not empty it.
	wait := max(w.cfg.ReportDelay-time.Since(w.pods.lostAt), 0)
	kept, recheck := w.pods.predecessors.statuses(s, front)
	if want.empty() && wait == 0 && len(kept) == 0 {
		nowhere = fmt.Sprintf("it has no address, because Service %s has none; see `kubectl -n %s describe service %s`",
			front, front.Namespace, front.Name)
	}

	state := ingressState{w.plan.IngressVersion(), fmt.Sprint(want, kept, recheck > 0, yield, nowhere)}
	if state == w.written && !due {
		return 0, nil // only endpoints have changed
	}

	w.written, w.pods.yielding, again = ingressState{}, yield, earlier(wait, recheck)
	var errs []error
	owned := map[model.IngressName]*ownedStatus{}
	for i := range s.Ingresses() {
		o := w.pods.owned[i.Name]
		if o == nil || o.uid != i.UID {
			o = &ownedStatus{uid: i.UID}
		}

		switch theirs, inherits := kept.of(i); {
		case !i.Served:
			if !o.status.empty() && o.status.equal(statusOf(i)) { // its class has changed
				owned[i.Name] = o
				errs = append(errs, w.writeStatus(ctx, i, ingressStatus{}))
			}
		case wait > 0, yield && writtenByAgents(s, i), inherits && theirs.empty():
			owned[i.Name] = o
		default:
			owned[i.Name] = o
			status := published(i)
			if status.empty() && inherits {
				status = theirs
			} else if status.empty() {
				status = want
			}
			pause, err := w.claim(ctx, i, o, status)
			again = earlier(again, pause)
			errs = append(errs, err)
		}
	}

	w.pods.owned = owned
	if err = errors.Join(errs...); err == nil {
		w.written = state
	}
	if !yield { // otherwise the agents report the problems
		w.report(s, map[string]location{"": {nowhere: nowhere}})
	}
	return again, err
}

// writtenByAgents reports whether agents that serve Ingresses write the status of this one. They serve all of minato's
// own classes. Only the status tells whether they have taken over another class.
func writtenByAgents(s *model.Snapshot, i *model.Ingress) bool {
	front := s.Service(ProxyService)
	return !i.TakenOver ||
		(len(i.Addrs) > 0 && (slices.Equal(i.Addrs, front.LoadBalancerAddrs) || slices.Equal(i.Addrs, nodeAddrs(s, front))))
}

// claim gives an Ingress its status, or returns the time until it may try again.
func (w *IngressWriter) claim(ctx context.Context, i *model.Ingress, o *ownedStatus,
	want ingressStatus) (again time.Duration, err error) {
	if !o.status.equal(want) {
		*o = ownedStatus{uid: o.uid, status: want}
	}

	switch since := time.Since(o.at); {
	case want.equal(statusOf(i)):
		return 0, nil
	case o.over == i && since < leastRepairPause: // the last write is in no snapshot yet
		return leastRepairPause - since, nil
	case since < o.pause:
		return o.pause - since, nil
	case since > 2*mostRepairPause:
		o.pause = 0
	default:
		o.pause = min(max(2*o.pause, leastRepairPause), mostRepairPause)
		w.cfg.Log.Warn("another controller has overwritten the status of an Ingress; stop it, or change its class",
			"ingress", i.Name, "status", statusOf(i).addrs)
	}

	if err := w.writeStatus(ctx, i, want); err != nil {
		return 0, err
	}

	o.over = i
	o.at = time.Now()
	return leastRepairPause, nil // if the write is undone at once, no snapshot may show it
}
