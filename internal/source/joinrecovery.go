package source

import (
	"cmp"
	"maps"
	"reflect"
	"slices"

	"minato/internal/model"
	"minato/internal/source/ingress"
	"minato/internal/sys/guard"
)

// next returns the snapshot that follows last. If a join panics, the records of w may be half changed. So it joins all
// objects anew, and if that panics too, last stays in force until a later batch succeeds.
func (w *world) next(last *model.Snapshot) (next *model.Snapshot) {
	failure := w.failure
	if !w.stuck {
		w.failure = guard.Run(func() { next = last.Edit(w.commit) })
		if w.failure == nil {
			return next
		}
		failure = w.failure
	}

	w.reset()
	again := guard.Run(func() { next = model.EmptySnapshot().Edit(w.commit) })
	w.failure = cmp.Or(again, failure)
	w.stuck = again != nil
	if w.stuck {
		return last
	}
	return next
}

// reset forgets everything that was joined. It keeps the objects, and the last valid versions of the pools.
func (w *world) reset() {
	fresh := newWorld()
	fresh.Batch, fresh.metalLB = w.Batch, w.metalLB
	*w = fresh
	w.reserved = false
	for _, field := range reflect.ValueOf(&w.Batch).Elem().Fields() { // so that no new kind can be forgotten
		if field.CanInterface() {
			if objects, ok := field.Addr().Interface().(collection); ok {
				objects.markAllChanged()
			}
		}
	}
}

// joinOrClose is joinIngress, but closes an Ingress for which that panics.
func (w *world) joinOrClose(i *model.Ingress) (joined *model.Ingress) {
	failure := guard.Run(func() { joined = w.joinIngress(i) })
	if failure == nil {
		delete(w.unjoined, i.Name)
		return joined
	}
	w.unjoined[i.Name] = model.QuarantinedObject{
		Failure:  bug("look up what it refers to", failure).Error(),
		Object:   model.ConfigObject{APIVersion: apiVersion("Ingress"), Kind: "Ingress", Name: i.Name, UID: i.UID},
		Fallback: pathsClosed,
	}
	closed := ingress.FailClosedPaths(i)
	closed.TLS = nil
	return w.joinIngress(closed)
}

// setAside lists the objects that could not be read or joined.
func (w *world) setAside() (all []model.QuarantinedObject) {
	for _, unread := range w.unread {
		all = slices.AppendSeq(all, maps.Values(unread))
	}

	for name, a := range w.unjoined {
		if w.Ingresses.known[name] == nil {
			delete(w.unjoined, name)
		} else {
			all = append(all, a)
		}
	}

	for o, failure := range w.gateways.Failures {
		all = append(all, model.QuarantinedObject{
			Object:   gatewayObject(o),
			Fallback: withoutEffect,
			Failure:  bug("look up what it refers to", failure).Error(),
		})
	}

	if w.failure != nil {
		instead := "all objects were joined anew"
		if w.stuck {
			instead = "no change of any object is applied"
		}
		all = append(all, model.QuarantinedObject{Failure: bug("join the objects", w.failure).Error(), Fallback: instead})
	}
	return all
}
