package manifest

import (
	"cmp"
	"path/filepath"
	"slices"

	"minato/internal/gather/manifest/document"
	"minato/internal/model"
)

// replacement records that an object was replaced by a different one of the same name.
type replacement struct {
	earlier, later *object
	warning        document.Diagnostic // says that earlier is not checked
}

// origin identifies the documents that are applied together: a plain file, or one run of kustomize or Helm.
type origin struct{ file, run string }

func originOf(d *document.Document) origin {
	file, run := d.Origin()
	if run != "" {
		return origin{run: run}
	}
	return origin{file: file}
}

// wasDiscovered reports whether a document was found in a directory or rendered, and not named by the user.
func wasDiscovered(d *document.Document) bool { return d.FoundInDirectory || originOf(d).run != "" }

// isBetweenVariants reports whether the two objects are alternatives. Files that the user names one by one are not,
// because their order says which object wins.
func (r replacement) isBetweenVariants() bool {
	return wasDiscovered(r.earlier.doc) && wasDiscovered(r.later.doc) && originOf(r.earlier.doc) != originOf(r.later.doc)
}

// variant is a group of origins from one directory that define no object twice, so they may be applied together.
type variant struct {
	dir      string
	origins  map[origin]bool
	replaced map[objectKey]bool
	warnings []document.Diagnostic
}

// findVariants groups the origins whose objects were replaced.
func (s *Set) findVariants() (variants []*variant) {
	var origins []origin
	byOrigin := map[origin][]replacement{}
	for _, r := range s.replacements {
		if !r.isBetweenVariants() {
			continue
		}
		from := originOf(r.earlier.doc)
		if byOrigin[from] == nil {
			origins = append(origins, from)
		}
		byOrigin[from] = append(byOrigin[from], r)
	}

	for _, from := range origins {
		dir := cmp.Or(from.run, filepath.Dir(from.file))
		i := slices.IndexFunc(variants, func(v *variant) bool {
			isTaken := func(r replacement) bool { return v.replaced[r.earlier.objectKey] }
			return v.dir == dir && !slices.ContainsFunc(byOrigin[from], isTaken)
		})
		if i < 0 {
			i = len(variants)
			variants = append(variants, &variant{dir: dir, origins: map[origin]bool{}, replaced: map[objectKey]bool{}})
		}

		v := variants[i]
		v.origins[from] = true
		for _, r := range byOrigin[from] {
			v.replaced[r.earlier.objectKey] = true
			v.warnings = append(v.warnings, r.warning)
		}
	}
	return variants
}

// maxVariantObjects limits the objects that are read again for the variants of one Set.
const maxVariantObjects = 20_000

// ReadVariants returns a Set for each group of files whose objects were replaced in s by others of the same name. In
// that Set, the group's objects win. It removes the warnings that these objects are not checked from s.Problems.
func (s *Set) ReadVariants() (sets []*Set, err error) {
	for i, v := range s.findVariants() {
		if i > 0 && (i+1)*s.objectCount > maxVariantObjects {
			break
		}

		root := *s.Unrendered.root
		root.Documents = slices.Clone(root.Documents)
		slices.SortStableFunc(root.Documents, func(a, b *document.Document) int {
			return model.CompareBool(v.origins[originOf(a)], v.origins[originOf(b)])
		})

		set := newSet(s.defaultNamespace)
		set.Root = s.Root
		set.Unrendered.root = s.Unrendered.root
		if err := set.readRoot(&root); err != nil {
			return nil, err
		}
		collectThirdParty([]*Set{set})

		// Take the place of s among the roots, so that its pods cannot excuse a selector of the variant.
		set.Unrendered.allSets = slices.Clone(s.Unrendered.allSets)
		set.Unrendered.allSets[slices.Index(set.Unrendered.allSets, s)] = set

		sets = append(sets, set)
		s.Problems = slices.DeleteFunc(s.Problems, func(p document.Diagnostic) bool { return slices.Contains(v.warnings, p) })
	}
	return sets, nil
}

// IsOfOtherVariant reports whether an object comes from a file that has lost another object to the Set's variant. Such
// an object was not written for the variant, so it may not fit.
func (s *Set) IsOfOtherVariant(ref model.ObjectRef) bool {
	o := s.byKey[objectKey{ref.Kind, ref.Namespace, ref.Name}]
	return o != nil && o.doc != nil && slices.ContainsFunc(s.replacements, func(r replacement) bool {
		return r.isBetweenVariants() && originOf(r.earlier.doc) == originOf(o.doc)
	})
}
