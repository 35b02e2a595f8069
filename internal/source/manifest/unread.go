package manifest

import "minato/internal/text/plural"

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
		all = append(all, "objects of other kinds: "+plural.List(kinds, 8))
	}
	if files := s.Skipped; len(files) > 0 {
		all = append(all, "files without a Kubernetes object: "+plural.List(files, 8))
	}
	return all
}
