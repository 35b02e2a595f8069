package manifest

import (
	"fmt"
	"strings"
)

// Errors lists the documents that cannot be read, and the objects that the API would reject.
func (s *Set) Errors() []string { return s.problems(false) }

func (s *Set) problems(warnings bool) (all []string) {
	for _, p := range s.Problems {
		if p.Warning == warnings {
			all = append(all, p.String())
		}
	}
	return all
}

// Unread names the parts of the files that no answer has used.
func (s *Set) Unread() []string {
	all := s.problems(true)
	if kinds := s.UnknownKinds; len(kinds) > 0 {
		all = append(all, "objects of other kinds: "+firstFew(kinds))
	}
	if files := s.Skipped; len(files) > 0 {
		all = append(all, "files without a Kubernetes object: "+firstFew(files))
	}
	return all
}

func firstFew(names []string) string {
	const few = 8
	if len(names) > few {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:few], ", "), len(names)-few)
	}
	return strings.Join(names, ", ")
}
