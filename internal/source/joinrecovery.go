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

// nextSnapshot returns the snapshot that follows last. If a join panics, the records of w may be half changed. So it joins all
// objects anew, and if that panics too, last stays in force until a later batch succeeds.
func (j *joiner) nextSnapshot(last *model.Snapshot) (next *model.Snapshot) {
	failure := j.commitPanic
	if !j.rebuildFailed {
		j.commitPanic = guard.Run(func() { next = last.Edit(j.commit) })
		if j.commitPanic == nil {
			return next
		}
		failure = j.commitPanic
	}

	j.reset()
	again := guard.Run(func() { next = model.EmptySnapshot().Edit(j.commit) })
	j.commitPanic = cmp.Or(again, failure)
	j.rebuildFailed = again != nil
	if j.rebuildFailed {
		return last
	}
	return next
}

// reset forgets everything that was joined. It keeps the objects, and the last valid versions of the pools.
func (j *joiner) reset() {
	fresh := newJoiner()
	fresh.Batch, fresh.metalLB = j.Batch, j.metalLB
	*j = fresh
	j.reservationsCurrent = false
	for _, field := range reflect.ValueOf(&j.Batch).Elem().Fields() { // so that no new kind can be forgotten
		if field.CanInterface() {
			if objects, ok := field.Addr().Interface().(objectCollection); ok {
				objects.markAllChanged()
			}
		}
	}
}

// joinOrFailClosed is joinIngress, but closes an Ingress for which that panics.
func (j *joiner) joinOrFailClosed(ing *model.Ingress) (joined *model.Ingress) {
	failure := guard.Run(func() { joined = j.joinIngress(ing) })
	if failure == nil {
		delete(j.failedIngresses, ing.Name)
		return joined
	}
	j.failedIngresses[ing.Name] = model.QuarantinedObject{
		Failure:  panicError("look up what it refers to", failure).Error(),
		Object:   model.ConfigObject{APIVersion: apiVersionForKind("Ingress"), Kind: "Ingress", Name: ing.Name, UID: ing.UID},
		Fallback: fallbackClosePaths,
	}
	closed := ingress.FailClosedPaths(ing)
	closed.TLS = nil
	return j.joinIngress(closed)
}

// quarantinedObjects lists the objects that could not be read or joined.
func (j *joiner) quarantinedObjects() (objects []model.QuarantinedObject) {
	for _, byName := range j.quarantined {
		objects = slices.AppendSeq(objects, maps.Values(byName))
	}

	for name, object := range j.failedIngresses {
		if j.Ingresses.byName[name] == nil {
			delete(j.failedIngresses, name)
		} else {
			objects = append(objects, object)
		}
	}

	for o, failure := range j.gateways.Failures {
		objects = append(objects, model.QuarantinedObject{
			Object:   gatewayEventObject(o),
			Fallback: fallbackNoEffect,
			Failure:  panicError("look up what it refers to", failure).Error(),
		})
	}

	if j.commitPanic != nil {
		description := "all objects were joined anew"
		if j.rebuildFailed {
			description = "no change of any object is applied"
		}
		objects = append(objects, model.QuarantinedObject{Failure: panicError("join the objects", j.commitPanic).Error(), Fallback: description})
	}
	return objects
}
