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

// nextSnapshot applies the pending changes to last, and returns the result. A panic can leave the joiner half updated,
// so after a panic nextSnapshot joins all objects from scratch. If that panics too, it returns last, and tries again
// with the next batch.
func (j *joiner) nextSnapshot(last *model.Snapshot) *model.Snapshot {
	var next *model.Snapshot
	if !j.rebuildFailed {
		j.commitPanic = guard.Run(func() { next = last.Edit(j.commit) })
		if j.commitPanic == nil {
			return next
		}
	}

	// An incremental update has panicked, so rebuild from scratch. Save the panic first, because reset clears it.
	firstPanic := j.commitPanic
	j.reset()
	rebuildPanic := guard.Run(func() { next = model.EmptySnapshot().Edit(j.commit) })

	j.commitPanic = cmp.Or(rebuildPanic, firstPanic)
	j.rebuildFailed = rebuildPanic != nil
	if j.rebuildFailed {
		return last
	}
	return next
}

// reset discards all joined state, so that the next commit starts from scratch. It keeps the objects themselves, and
// the last valid MetalLB configuration.
func (j *joiner) reset() {
	fresh := newJoiner()
	fresh.Batch = j.Batch
	fresh.metalLB = j.metalLB
	*j = fresh
	j.reservedAddrsUpToDate = false

	// Mark the objects of every kind as changed. Reflection ensures that a kind added to Batch cannot be forgotten here.
	batch := reflect.ValueOf(&j.Batch).Elem()
	for _, field := range batch.Fields() {
		if !field.CanInterface() {
			continue
		}
		if objects, ok := field.Addr().Interface().(objectCollection); ok {
			objects.markAllChanged()
		}
	}
}

// joinIngressOrFailClosed calls joinIngress. If that panics, it quarantines the Ingress and returns a version that
// fails closed.
func (j *joiner) joinIngressOrFailClosed(ing *model.Ingress) *model.Ingress {
	var joined *model.Ingress
	panicErr := guard.Run(func() { joined = j.joinIngress(ing) })
	if panicErr == nil {
		delete(j.failedIngresses, ing.Name)
		return joined
	}

	j.failedIngresses[ing.Name] = model.QuarantinedObject{
		Failure:  panicError("look up what it refers to", panicErr).Error(),
		Object:   model.ConfigObject{APIVersion: apiVersionForKind("Ingress"), Kind: "Ingress", Name: ing.Name, UID: ing.UID},
		Fallback: fallbackClosePaths,
	}

	// Retry with a version that rejects all requests. Drop spec.tls, so that its Secrets cannot cause another panic.
	closed := ingress.FailClosedPaths(ing)
	closed.TLS = nil
	return j.joinIngress(closed)
}

// quarantinedObjects lists the objects that could not be converted or joined. It also forgets the failures of deleted
// Ingresses.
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

	for failure := range j.gateways.Failures() {
		description := fallbackNoEffect
		if failure.Closed {
			description = fallbackCloseRoute
		}
		objects = append(objects, model.QuarantinedObject{
			Object:   gatewayEventRef(failure.Object),
			Fallback: description,
			Failure:  panicError("look up what it refers to", failure.Panic).Error(),
		})
	}

	// A panic in commit cannot be traced to one object, so report it without an object name.
	if j.commitPanic != nil {
		description := "all objects were joined anew"
		if j.rebuildFailed {
			description = "no change of any object is applied"
		}
		objects = append(objects, model.QuarantinedObject{
			Failure:  panicError("join the objects", j.commitPanic).Error(),
			Fallback: description,
		})
	}
	return objects
}
