package statuswriter

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"time"

	"minato/internal/loadbalancer/ipam"
	"minato/internal/model"
	routes "minato/internal/route"
)

// classState is what an IngressWriter remembers of a class with its own address.
type classState struct {
	targets routes.Ports // the last ones; the snapshot may lack the Service that has them
	lostAt  time.Time    // since when it has no address; zero: it has one
}

// location is what the Ingresses at one address get.
type location struct {
	status  ingressStatus
	keep    bool   // their status stays as it is
	nowhere string // why they have no address
}

func (w *IngressWriter) stateOf(class string) *classState {
	if w.classes[class] == nil {
		w.classes[class] = new(classState)
	}
	return w.classes[class]
}

// classFronts keeps the Services of the classes with their own addresses. They exist also without an Ingress, so that
// users can choose their addresses first.
func (w *IngressWriter) classFronts(ctx context.Context, s *model.Snapshot) error {
	var errs []error
	for _, class := range w.plan.Classes() {
		f := front{name: model.ClassService(class), class: class}
		have := s.Service(f.name)
		if have != nil && (have.Selector != "" || have.Type == model.TypeExternalName) {
			continue // it leads to something else
		}
		at := w.chooseTargets(s, class)
		if at == (routes.Ports{}) {
			continue // Plan.Unreachable says so
		}
		f.ports = append(httpPorts(at), streamPorts(s, s.Controller(class))...)
		f.nodes = w.listening(s, have, func(node string) (routes.Ports, bool) {
			http, known := w.cfg.ServesTarget(node, at.HTTP)
			if https, _ := w.cfg.ServesTarget(node, at.HTTPS); !http || !https || at != w.plan.Targets(class) {
				return routes.Ports{}, known
			}
			return at, known
		})
		errs = append(errs, w.writeFront(ctx, f, have))
	}
	for svc := range s.ClassServices() {
		if svc.LoadBalancer.Labels[managedBy] == frontManager && s.ClassBehind(svc.Name) == "" && !customized(svc) {
			errs = append(errs, w.deleteFront(ctx, svc.Name))
		}
	}
	return errors.Join(errs...)
}

// chooseTargets returns the target ports that the Service of a class has, or else those that it should get. They are
// zero if none are free.
func (w *IngressWriter) chooseTargets(s *model.Snapshot, class string) routes.Ports {
	state := w.stateOf(class)
	if at := w.plan.Targets(class); at != (routes.Ports{}) {
		state.targets = at
		return at
	}
	used := map[uint16]bool{0: true}
	for svc := range s.ClassServices() {
		for _, p := range svc.Ports {
			if number, _ := strconv.ParseUint(p.TargetPort, 10, 16); svc.Name != model.ClassService(class) {
				used[uint16(number)] = true
			}
		}
	}
	for other, o := range w.classes {
		if other != class {
			used[o.targets.HTTP], used[o.targets.HTTPS] = true, true
		}
	}
	for next := uint16(model.FirstClassTarget); used[state.targets.HTTP] || used[state.targets.HTTPS]; next += 2 {
		if next >= model.LastClassTarget {
			return routes.Ports{}
		}
		state.targets = routes.Ports{HTTP: next, HTTPS: next + 1}
	}
	return state.targets
}

// locateClass returns the own address of a class. The addresses of nodes never stand in for it. wait is how long its
// Service still has to get one.
func (w *IngressWriter) locateClass(s *model.Snapshot, class string) (at location, wait time.Duration) {
	name, state := model.ClassService(class), w.stateOf(class)
	svc := s.Service(name)
	if at.nowhere = w.plan.Unreachable(class); at.nowhere != "" {
		at.keep = svc != nil // it may lead to Ingress pods, which write the status
	} else if hasReadyBackend(svc) {
		at.status = (&IngressPods{Service: name}).status(s)
		at.status.addrs = w.withoutStranded(s, at.status.addrs, svc)
	}
	if !at.status.empty() {
		state.lostAt = time.Time{}
		return at, 0
	}
	if state.lostAt.IsZero() {
		state.lostAt = time.Now()
	}
	if wait = w.cfg.Settle - time.Since(state.lostAt); wait > 0 {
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
		_, stranded := ipam.Outside(s.LoadBalancing, w.cfg.FormerNetworks, a)
		return stranded && slices.Contains(of.LoadBalancerAddrs, a)
	})
}

// published returns the status that --publish-status-address of its class gives to an Ingress; empty without the flag.
func published(i *model.Ingress) (status ingressStatus) {
	if i.Controller == nil {
		return status
	}
	for _, text := range i.Controller.Flags.PublishAddresses {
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
	for _, c := range s.Controllers {
		for _, text := range w.plan.ClassProblems(c).Texts() {
			p := classProblem{c.Class, text}
			if now[p] = true; !w.classProblems[p] {
				w.cfg.Log.Warn("a setting of ingress-nginx does not work as it is written", "class", c.Class, "error", text)
			}
		}
	}
	w.classProblems = now
}

type classProblem struct{ class, text string }
