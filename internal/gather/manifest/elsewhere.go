package manifest

import (
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"minato/internal/model"
)

// findCompatiblePart looks for a root that conflicts with this one as a whole, but defines k in a part that does not.
func (e *UnrenderedSources) findCompatiblePart(k objectKey) model.Finding {
	for _, other := range e.allSets {
		if other != e.set && other.Has(k.kind, k.namespace, k.name) && e.root.MayUseObjectOf(other.Unrendered.root, k.ref()) {
			file := other.Locate(k.kind, k.namespace, k.name, "").File
			return uncheckedFinding("see %s: that file is checked apart, but may be deployed too", file)
		}
	}
	return model.Finding{}
}

// findInAnyRoot looks for a root that defines k, even one that cannot be deployed with this one.
func (e *UnrenderedSources) findInAnyRoot(k objectKey) model.Finding {
	for _, other := range e.allSets {
		if other != e.set && other.Has(k.kind, k.namespace, k.name) {
			return uncheckedFinding("see %s: that root is checked apart", other.Root)
		}
	}
	return model.Finding{}
}

// findUnparsedWorkload looks for a template or an invalid document that may define the pods of a Service.
func (e *UnrenderedSources) findUnparsedWorkload(svc *corev1.Service) model.Finding {
	for _, d := range e.set.unparsedDocuments {
		kind, _ := d.GuessUnparsedObject()
		lacksLabel := func(key string) bool { return !d.Mentions(key) || !d.Mentions(svc.Spec.Selector[key]) }
		if slices.Contains(longRunningKinds, kind) && !slices.ContainsFunc(sortedKeys(svc.Spec.Selector), lacksLabel) {
			file, _ := d.Origin()
			return uncheckedFinding("%s cannot be parsed, and may define them", file).Fixf("correct or render that file")
		}
	}
	return model.Finding{}
}

// findUnparsedDefinition looks for a template or an invalid document that may define k.
func (e *UnrenderedSources) findUnparsedDefinition(k objectKey) model.Finding {
	for _, d := range e.set.unparsedDocuments {
		kind, name := d.GuessUnparsedObject()
		prefix, _, isTemplate := strings.Cut(name, "{{")
		if kind == k.kind && (name == k.name || (isTemplate && strings.HasPrefix(k.name, prefix))) {
			file, _ := d.Origin()
			return uncheckedFinding("%s cannot be parsed, and may define it", file).Fixf("correct or render that file")
		}
	}
	return model.Finding{}
}
