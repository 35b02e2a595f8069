package change

import (
	"fmt"
	"slices"

	"minato/internal/gather/manifest"
	"minato/internal/inspect/explain/check"
	"minato/internal/model"
)

// compareServiceReferences warns about the backends of custom resources that named a Service port in the files, and no
// longer do. minato does not know these kinds, so only the change is evidence of a mistake.
func (c *comparison) compareServiceReferences() {
	oldRefs := map[model.ObjectRef][]manifest.ServiceReference{}
	for _, cluster := range c.before.Roots {
		for _, ref := range cluster.Set.ServiceReferences() {
			oldRefs[ref.Object] = append(oldRefs[ref.Object], ref)
		}
	}

	newServices := indexServices(c.after)
	for _, cluster := range c.after.Roots {
		var added []check.Entry
		for _, ref := range cluster.Set.ServiceReferences() {
			hasService, hasPort := resolveReference(newServices, ref)
			if hasPort || !c.referenceWorked(ref, oldRefs[ref.Object]) {
				continue
			}

			code, reason := model.BackendMissing, fmt.Sprintf("the files have no Service %s", ref.Service)
			if hasService {
				code, reason = model.BackendPortMissing, fmt.Sprintf("Service %s has no port %d", ref.Service, ref.Port)
			}
			entry := newEntry(check.Doubtful, code, ref.Object, reason+"; "+ref.Field+" named an existing backend before")
			entry.Field = ref.Field
			added = append(added, entry)
		}
		c.add(cluster, added)
	}
}

// referenceWorked reports whether the old version of a reference resolved. That is the one to the same backend, or else
// the one in the same field.
func (c *comparison) referenceWorked(ref manifest.ServiceReference, old []manifest.ServiceReference) bool {
	i := slices.IndexFunc(old, func(o manifest.ServiceReference) bool {
		return o.Service == ref.Service && o.Port == ref.Port
	})
	if i < 0 {
		i = slices.IndexFunc(old, func(o manifest.ServiceReference) bool { return o.Field == ref.Field })
	}
	if i < 0 {
		return false
	}

	_, hasPort := resolveReference(c.oldServices, old[i])
	return hasPort
}

// resolveReference reports whether any root has the Service of a reference, and its port. A Service in "default" often
// gets its namespace only when it is applied.
func resolveReference(
	services variants[model.ServiceName, *model.Service], ref manifest.ServiceReference,
) (hasService, hasPort bool) {
	isWanted := func(p model.Port) bool { return p.Port == ref.Port }
	inDefault := model.ServiceName{Namespace: "default", Name: ref.Service.Name}
	for _, s := range slices.Concat(services[ref.Service], services[inDefault]) {
		hasService = true
		hasPort = hasPort || ref.Port == 0 || len(s.value.Ports) == 0 || slices.ContainsFunc(s.value.Ports, isWanted)
	}
	return hasService, hasPort
}
