package manifest

import (
	"slices"

	"minato/internal/gather/manifest/document"
	"minato/internal/text/plural"
)

// Errors returns one message for each unreadable document and each object that the API server would reject, without
// duplicates.
func Errors(sets []*Set) (messages []string) {
	for _, s := range sets {
		for _, text := range s.problemMessages(false) {
			if !slices.Contains(messages, text) {
				messages = append(messages, text)
			}
		}
	}
	return messages
}

// UnrenderedCount returns the number of distinct charts, remote bases and other sources that were not rendered.
func (s *Set) UnrenderedCount() int {
	distinct := map[[3]string]bool{}
	for _, src := range s.Unrendered.root.Unrendered {
		distinct[[3]string{src.Name, src.Namespace, src.Release}] = true
	}
	return len(distinct)
}

// IsIncomplete reports whether a file or source that may contain objects was skipped.
func (s *Set) IsIncomplete() bool {
	return slices.ContainsFunc(s.Problems, func(p document.Diagnostic) bool {
		return p.Warning && (p.Object.Kind == "" || p.Reason == document.ReasonUnrendered)
	})
}

// problemMessages formats either the warnings or the errors of the Set. It skips problems that have a Code.
func (s *Set) problemMessages(warnings bool) (messages []string) {
	for _, p := range s.Problems {
		if p.Warning == warnings && p.Code == "" {
			messages = append(messages, p.String())
		}
	}
	return messages
}

// IgnoredInput describes the input that the analysis ignored: warnings, unresolved variables, unknown kinds and skipped
// files.
func (s *Set) IgnoredInput() []string {
	parts := s.problemMessages(true)
	for _, variable := range s.Placeholders.usedVariables() {
		parts = append(parts, variable+": this variable has no value in the files")
	}
	if kinds := s.Unrendered.unknownKinds; len(kinds) > 0 {
		parts = append(parts, "objects of other kinds: "+plural.List(kinds, 8))
	}
	if files := s.SkippedFiles; len(files) > 0 {
		parts = append(parts, "files without a Kubernetes object: "+plural.List(files, 8))
	}
	return parts
}
