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

// noTargetPortRetryDelay is how long a Gateway waits before it looks for a free target port again.
const noTargetPortRetryDelay = 10 * time.Second

// desiredStatus is the status that a Gateway or a ListenerSet should have.
type desiredStatus struct {
	model.ObjectMeta
	want model.ReportedStatus
}

// reconcileGateway updates the Service and the status of a Gateway, and queues the status of its ListenerSets.
func (w *Writer) reconcileGateway(ctx context.Context, s *model.Snapshot, name model.ObjectName) error {
	api := &s.GatewayAPI
	g := api.Gateway(name)
	if err := w.releaseGateway(ctx, s, name, g); err != nil {
		return err
	}
	if g == nil || !g.Served {
		return nil
	}

	state := w.services.states[name]
	if state == nil {
		state = &serviceState{gatewayUID: g.UID}
		w.services.states[name] = state
	}

	serviceErr := w.services.reconcile(ctx, s, g, state)
	if apierrors.HasStatusCause(serviceErr, "NamespaceTerminating") {
		return nil
	}

	ready := w.services.evaluateReadiness(s, g, state)
	if state.targetPortsExhausted {
		ready.recheckDelay = noTargetPortRetryDelay
	}
	if ready.recheckDelay > 0 {
		w.gatewayQueue.AddAfter(g.Ref, ready.recheckDelay)
	}

	owner := newDesiredStatus(api, g.ObjectMeta, g.Conditions, ready.gatewayCondition, g.Listeners, ready)
	owner.want.Addresses = ready.addresses
	state.listenerSets = g.ListenerSets
	for _, set := range g.ListenerSets {
		if set.Conditions.IsTrue(model.Accepted) {
			owner.want.AttachedListenerSets++
		}
		w.enqueueListenerSet(api,
			newDesiredStatus(api, set.ObjectMeta, set.Conditions, ready.listenerSetCondition(set), set.Listeners, ready))
	}
	return errors.Join(serviceErr, w.writeDesiredStatus(ctx, w.gatewayQueue, api, owner))
}

// releaseGateway cleans up after a Gateway that was deleted, recreated or is no longer served by this process. It frees
// the target ports, and deletes the Service unless other minato pods serve the Gateway now. g may be nil.
func (w *Writer) releaseGateway(ctx context.Context, s *model.Snapshot, n model.ObjectName, g *model.Gateway) error {
	state := w.services.states[n]
	name := model.GatewayService(n)
	have := s.Service(name)
	switch {
	case state != nil && (g == nil || g.UID != state.gatewayUID):
		// The Gateway was deleted or recreated. Do not wait for the garbage collector to delete its Service.
		if err := w.services.deleteService(ctx, have, name, state.gatewayUID); err != nil {
			return err
		}
	case g == nil, g.Served:
		return nil
	case !g.IsDelegated() && have != nil && have.GatewayUID == g.UID:
		// The Gateway's class belongs to another controller, or does not exist (Controller is empty).
		if g.Controller == "" {
			if err := w.withdrawStatus(ctx, &s.GatewayAPI, g); err != nil {
				return err
			}
		}
		if err := w.services.deleteService(ctx, have, name, g.UID); err != nil {
			return err
		}
	}

	if state != nil {
		w.services.recordTargetPorts(state, nil)
		delete(w.services.states, n)
	}

	// If the Gateway or its class is gone, no controller will update its ListenerSets, so withdraw their status.
	if state != nil && (g == nil || g.Controller == "") {
		reason := gatewayv1.GatewayConditionReason(gatewayv1.ListenerSetReasonParentNotAccepted)
		for _, set := range state.listenerSets {
			notServed := notProgrammed(reason, "Gateway %s is not served", n)
			w.enqueueListenerSet(&s.GatewayAPI, withdrawnStatus(set.ObjectMeta, notServed))
		}
	}
	return nil
}

// withdrawnStatus returns the status of a Gateway or ListenerSet that no controller serves any more. The status has the
// given Programmed condition, and an Accepted condition with the same reason and message.
func withdrawnStatus(o model.ObjectMeta, programmed model.Condition) *desiredStatus {
	accepted := programmed
	accepted.Type = model.Accepted
	return &desiredStatus{ObjectMeta: o, want: model.ReportedStatus{Conditions: model.Conditions{accepted, programmed}}}
}

// withdrawStatus marks a Gateway as not accepted after its GatewayClass was deleted. No other controller would update
// the outdated status.
func (w *Writer) withdrawStatus(ctx context.Context, api *model.GatewayAPI, g *model.Gateway) error {
	if err := w.classes.confirmClassMissing(ctx, g.Class); err != nil {
		return err
	}
	pending := notProgrammed(gatewayv1.GatewayReasonPending, "there is no GatewayClass %s", g.Class)
	return w.writeDesiredStatus(ctx, w.gatewayQueue, api, withdrawnStatus(g.ObjectMeta, pending))
}

// newDesiredStatus builds the desired status of a Gateway or ListenerSet. It adds a Programmed condition to the object
// and to each listener that does not have one yet.
func newDesiredStatus(api *model.GatewayAPI, o model.ObjectMeta, conditions model.Conditions,
	programmed model.Condition,
	listeners []*model.Listener, r *readiness) *desiredStatus {
	withProgrammed := func(all model.Conditions, programmed model.Condition) model.Conditions {
		if _, decided := all.Get(model.Programmed); decided {
			return all
		}
		programmed.Generation = o.Generation
		return append(slices.Clip(all), programmed)
	}

	owner := &desiredStatus{ObjectMeta: o, want: model.ReportedStatus{Conditions: withProgrammed(conditions, programmed)}}
	for _, l := range listeners {
		attached, _ := api.AttachedRoutes.Get(l.Ref)
		owner.want.Listeners = append(owner.want.Listeners, model.ReportedListener{
			Name:           l.Ref.Name,
			Kinds:          l.RouteKinds,
			AttachedRoutes: attached,
			Conditions:     withProgrammed(l.Conditions, r.listenerCondition(l)),
		})
	}
	return owner
}

// enqueueListenerSet schedules the status update of a ListenerSet. It uses bulkQueue, so that thousands of ListenerSets
// cannot delay the updates of Gateways.
func (w *Writer) enqueueListenerSet(api *model.GatewayAPI, set *desiredStatus) {
	w.mu.Lock()
	defer w.mu.Unlock()

	if set.isUpToDate(api) {
		delete(w.pendingListenerSets, set.Ref)
		return
	}

	w.pendingListenerSets[set.Ref] = set
	w.bulkQueue.Add(set.Ref)
}

// reconcileListenerSet writes the status that enqueueListenerSet has stored for a ListenerSet.
func (w *Writer) reconcileListenerSet(ctx context.Context, api *model.GatewayAPI, ref model.ObjectRef) error {
	w.mu.Lock()
	set := w.pendingListenerSets[ref]
	w.mu.Unlock()

	if set == nil {
		return nil
	}

	err := w.writeDesiredStatus(ctx, w.bulkQueue, api, set)

	w.mu.Lock()
	defer w.mu.Unlock()
	// Keep the entry if enqueueListenerSet has stored a newer status during the write.
	if err == nil && w.pendingListenerSets[ref] == set {
		delete(w.pendingListenerSets, ref)
	}
	return err
}

// isUpToDate reports whether the status in the snapshot needs no write.
func (o *desiredStatus) isUpToDate(api *model.GatewayAPI) bool {
	have, _ := api.ReportedStatuses.Get(o.Ref)
	if have == nil {
		return true
	}

	sameListener := func(a, b model.ReportedListener) bool {
		return a.Name == b.Name && a.AttachedRoutes == b.AttachedRoutes && slices.Equal(a.Kinds, b.Kinds) &&
			conditionsUpToDate(a.Conditions, b.Conditions, o.Generation)
	}
	return conditionsUpToDate(have.Conditions, o.want.Conditions, o.Generation) &&
		slices.Equal(have.Addresses, o.want.Addresses) &&
		have.AttachedListenerSets == o.want.AttachedListenerSets &&
		slices.EqualFunc(have.Listeners, o.want.Listeners, sameListener)
}

func (w *Writer) writeDesiredStatus(ctx context.Context, q *queue, api *model.GatewayAPI, owner *desiredStatus) error {
	if owner.isUpToDate(api) {
		return nil
	}

	return q.patchStatus(ctx, api, owner.ObjectMeta, func(status *apiStatus) error {
		status.Conditions = mergeConditions(status.Conditions, owner.want.Conditions, owner.Generation)
		old := status.Listeners
		status.Listeners = clearedList(old)
		for _, l := range owner.want.Listeners {
			status.Listeners = append(status.Listeners, listenerStatus(old, l, owner.Generation))
		}

		if owner.Ref.Kind != model.KindGateway {
			return nil
		}

		status.AttachedListenerSets = new(owner.want.AttachedListenerSets)
		status.Addresses = clearedList(status.Addresses)
		for _, text := range owner.want.Addresses {
			kind := gatewayv1.IPAddressType
			if _, err := netip.ParseAddr(text); err != nil {
				kind = gatewayv1.HostnameAddressType
			}
			status.Addresses = append(status.Addresses, gatewayv1.GatewayStatusAddress{Type: &kind, Value: text})
		}
		return nil
	})
}

// listenerStatus converts the status of a listener to its API type, and merges its conditions with those in old.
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
