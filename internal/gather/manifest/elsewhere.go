package manifest

import (
	"strings"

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
