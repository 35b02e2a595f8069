package gateway

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"minato/internal/model"
)

// maxAddresses is the API's limit for status.addresses.
const maxAddresses = 16

// retryExhausted is how often a Gateway looks for a free target port.
const retryExhausted = 10 * time.Second

// listenerOwner is a Gateway or a ListenerSet with the status that it should have.
type listenerOwner struct {
	model.ObjectMeta
	want model.ReportedStatus
}

func (w *Writer) reconcileGateway(ctx context.Context, s *model.Snapshot, n model.ObjectName) error {
	api := &s.GatewayAPI
	g := api.Gateway(n)
	if err := w.release(ctx, s, n, g); err != nil || g == nil || !g.Served {
		return err
	}

	f := w.fronts.states[n]
	if f == nil {
		f = &frontState{uid: g.UID}
		w.fronts.states[n] = f
	}

	frontErr := w.fronts.reconcile(ctx, s, g, f)
	if apierrors.HasStatusCause(frontErr, "NamespaceTerminating") {
		return nil
	}

	r := w.fronts.readinessOf(s, g, f)
	if f.exhausted {
		r.again = retryExhausted
	}
	if r.again > 0 {
		w.gateways.AddAfter(g.Ref, r.again)
	}

	own := newOwner(api, g.ObjectMeta, g.Conditions, r.gateway, g.Listeners, r)
	own.want.Addresses = r.addresses
	f.sets = g.ListenerSets
	for _, set := range g.ListenerSets {
		if set.Conditions.IsTrue(model.Accepted) {
			own.want.AttachedListenerSets++
		}
		w.enqueueSet(api, newOwner(api, set.ObjectMeta, set.Conditions, r.ofSet(set), set.Listeners, r))
	}
	return errors.Join(frontErr, w.writeOwner(ctx, w.gateways, api, own))
}

// release deletes the Service of a Gateway that is gone, or is no longer minato's. g may be nil.
func (w *Writer) release(ctx context.Context, s *model.Snapshot, n model.ObjectName, g *model.Gateway) error {
	f, name := w.fronts.states[n], model.GatewayService(n)
	have := s.Service(name)
	switch {
	case f != nil && (g == nil || g.UID != f.uid): // the garbage collector would do it too, but later
		if err := w.fronts.delete(ctx, have, name, f.uid); err != nil {
			return err
		}
	case g == nil, g.Served:
		return nil
	case !g.IsDelegated() && have != nil && have.GatewayUID == g.UID:
		if g.Controller == "" {
			if err := w.abandon(ctx, &s.GatewayAPI, g); err != nil {
				return err
			}
		}
		if err := w.fronts.delete(ctx, have, name, g.UID); err != nil {
			return err
		}
	}

	if f != nil {
		w.fronts.hold(f, nil)
		delete(w.fronts.states, n)
	}

	if f != nil && (g == nil || g.Controller == "") {
		for _, set := range f.sets {
			w.enqueueSet(&s.GatewayAPI, withdrawn(set.ObjectMeta, notProgrammed(
				gatewayv1.GatewayConditionReason(gatewayv1.ListenerSetReasonParentNotAccepted), "Gateway %s is not served", n)))
		}
	}
	return nil
}

// withdrawn returns the status of an object that nobody serves any more.
func withdrawn(o model.ObjectMeta, programmed model.Condition) *listenerOwner {
	accepted := programmed
	accepted.Type = model.Accepted
	return &listenerOwner{ObjectMeta: o, want: model.ReportedStatus{Conditions: model.Conditions{accepted, programmed}}}
}

// abandon takes back the status of a Gateway whose class does not exist, because no other controller will replace it.
func (w *Writer) abandon(ctx context.Context, api *model.GatewayAPI, g *model.Gateway) error {
	if err := w.classes.confirmMissing(ctx, g.Class); err != nil {
		return err
	}
	pending := notProgrammed(gatewayv1.GatewayReasonPending, "there is no GatewayClass %s", g.Class)
	return w.writeOwner(ctx, w.gateways, api, withdrawn(g.ObjectMeta, pending))
}

func newOwner(api *model.GatewayAPI, o model.ObjectMeta, conditions model.Conditions, programmed model.Condition,
	listeners []*model.Listener, r *readiness) *listenerOwner {
	complete := func(all model.Conditions, programmed model.Condition) model.Conditions {
		if _, decided := all.Get(model.Programmed); decided {
			return all
		}
		programmed.Generation = o.Generation
		return append(slices.Clip(all), programmed)
	}

	owner := &listenerOwner{ObjectMeta: o, want: model.ReportedStatus{Conditions: complete(conditions, programmed)}}
	for _, l := range listeners {
		attached, _ := api.AttachedRoutes.Get(l.Ref)
		owner.want.Listeners = append(owner.want.Listeners, model.ReportedListener{
			Name:           l.Ref.Name,
			Kinds:          l.RouteKinds,
			AttachedRoutes: attached,
			Conditions:     complete(l.Conditions, r.ofListener(l)),
		})
	}
	return owner
}

// enqueueSet leaves a ListenerSet to the queue bulk, because a Gateway can have thousands.
func (w *Writer) enqueueSet(api *model.GatewayAPI, set *listenerOwner) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if set.current(api) {
		delete(w.sets, set.Ref)
		return
	}
	w.sets[set.Ref] = set
	w.bulk.Add(set.Ref)
}

func (w *Writer) reconcileSet(ctx context.Context, api *model.GatewayAPI, ref model.ObjectRef) error {
	w.mu.Lock()
	set := w.sets[ref]
	w.mu.Unlock()
	if set == nil {
		return nil
	}
	err := w.writeOwner(ctx, w.bulk, api, set)
	w.mu.Lock()
	defer w.mu.Unlock()
	if err == nil && w.sets[ref] == set {
		delete(w.sets, ref)
	}
	return err
}

// current reports whether there is nothing to write.
func (o *listenerOwner) current(api *model.GatewayAPI) bool {
	have, _ := api.Reported.Get(o.Ref)
	return have == nil || (conditionsCurrent(have.Conditions, o.want.Conditions, o.Generation) &&
		slices.Equal(have.Addresses, o.want.Addresses) && have.AttachedListenerSets == o.want.AttachedListenerSets &&
		slices.EqualFunc(have.Listeners, o.want.Listeners, func(a, b model.ReportedListener) bool {
			return a.Name == b.Name && a.AttachedRoutes == b.AttachedRoutes && slices.Equal(a.Kinds, b.Kinds) &&
				conditionsCurrent(a.Conditions, b.Conditions, o.Generation)
		}))
}

func (w *Writer) writeOwner(ctx context.Context, q *queue, api *model.GatewayAPI, o *listenerOwner) error {
	if o.current(api) {
		return nil
	}

	return q.patchStatus(ctx, api, o.ObjectMeta, func(status *apiStatus) error {
		status.Conditions = mergeConditions(status.Conditions, o.want.Conditions, o.Generation)
		old := status.Listeners
		status.Listeners = emptied(old)
		for _, l := range o.want.Listeners {
			status.Listeners = append(status.Listeners, listenerStatus(old, l, o.Generation))
		}

		if o.Ref.Kind != model.KindGateway {
			return nil
		}

		status.AttachedListenerSets, status.Addresses = new(o.want.AttachedListenerSets), emptied(status.Addresses)
		for _, text := range o.want.Addresses {
			kind := gatewayv1.IPAddressType
			if _, err := netip.ParseAddr(text); err != nil {
				kind = gatewayv1.HostnameAddressType
			}
			status.Addresses = append(status.Addresses, gatewayv1.GatewayStatusAddress{Type: &kind, Value: text})
		}
		return nil
	})
}

func listenerStatus(old []gatewayv1.ListenerStatus, l model.ReportedListener,
	generation int64) gatewayv1.ListenerStatus {
	status := gatewayv1.ListenerStatus{
		Name:           gatewayv1.SectionName(l.Name),
		AttachedRoutes: int32(l.AttachedRoutes),
		SupportedKinds: []gatewayv1.RouteGroupKind{},
	}
	if i := slices.IndexFunc(old, func(o gatewayv1.ListenerStatus) bool { return o.Name == status.Name }); i >= 0 {
		status.Conditions = old[i].Conditions
	}

	status.Conditions = mergeConditions(status.Conditions, l.Conditions, generation)
	for _, kind := range l.Kinds {
		status.SupportedKinds = append(status.SupportedKinds,
			gatewayv1.RouteGroupKind{Group: new(gatewayv1.Group(model.GatewayGroup)), Kind: gatewayv1.Kind(kind)})
	}
	return status
}
