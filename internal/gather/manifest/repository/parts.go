package repository

import (
	"path/filepath"
	"slices"

	"minato/internal/gather/manifest/document"
	"minato/internal/gather/manifest/kustomize"
	"minato/internal/model"
)

// parts returns the roots and the directories of plain manifests that r was combined from.
func (r *Root) parts() (parts []*Root) {
	switch {
	case r.mergedRoots != nil:
		for _, member := range r.mergedRoots {
			parts = append(parts, member.parts()...)
		}
		return parts
	case r.directories != nil:
		return r.directories
	}
	return []*Root{r}
}

// MayUseObjectOf reports whether the parts of r that refer to an object can be deployed with the part of other that
// defines it. That is possible even if r and other conflict, because minato only guesses which parts belong together.
func (r *Root) MayUseObjectOf(other *Root, object model.ObjectRef) bool {
	isInNamespace := func(d *document.Document) bool { return d.Namespace() == object.Namespace || d.Namespace() == "" }
	defines := func(d *document.Document) bool {
		return d.Header().Kind == object.Kind && d.Header().Metadata.Name == object.Name && isInNamespace(d)
	}
	refers := func(d *document.Document) bool {
		return d.Mentions(object.Name) && (isInNamespace(d) || d.Mentions(object.Namespace))
	}
	if !slices.ContainsFunc(r.parts(), func(part *Root) bool { return slices.ContainsFunc(part.Documents, refers) }) {
		return false
	}

	// allows reports whether a part of r can be deployed with the definition, which is a document of source.
	allows := func(part, source *Root, definition *document.Document) bool {
		application := source.filter(func(d *document.Document) bool { return renderRun(d) == renderRun(definition) })
		switch isUser := slices.ContainsFunc(part.Documents, refers); {
		case isUser && part.isOneKustomization(): // it may replace another one of the applications in source
			return !part.ConflictsWith(application)
		case isUser:
			return !part.ConflictsWith(source)
		case part.isDirectory:
			return true
		}
		// An alternative overlay in the object's own namespace replaces the definition, so the object is really missing.
		return !part.filter(isInNamespace).ConflictsWith(application)
	}

	return slices.ContainsFunc(other.parts(), func(source *Root) bool {
		i := slices.IndexFunc(source.Documents, defines)
		return i >= 0 && !slices.ContainsFunc(r.parts(), func(part *Root) bool {
			return !allows(part, source, source.Documents[i])
		})
	})
}

// filter returns a root that has only the matching documents of r.
func (r *Root) filter(matches func(*document.Document) bool) *Root {
	filtered := &Root{}
	for _, d := range r.Documents {
		if matches(d) {
			filtered.Documents = append(filtered.Documents, d)
		}
	}
	return filtered
}

func (r *Root) isOneKustomization() bool {
	isFromOtherRun := func(d *document.Document) bool { return renderRun(d) != filepath.Dir(r.entryFile) }
	return kustomize.IsKustomizationFile(r.entryFile) && !slices.ContainsFunc(r.Documents, isFromOtherRun)
}

func renderRun(d *document.Document) string {
	_, run := d.Origin()
	return run
}
