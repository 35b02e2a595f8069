package manifest

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/validation"

	"minato/internal/gather/manifest/document"
	"minato/internal/gather/manifest/repository"
	"minato/internal/model"
	"minato/internal/text/redact"
)

// Input names what to read.
type Input = repository.Input

// ReadPerRoot returns a Set for each root. A fault in a file is one of the Problems; those that belong to no root are
// in the first Set. Apart returns an error only if it cannot read a path, or finds neither an object nor a Problem.
func ReadPerRoot(in Input) ([]*Set, error) {
	r, err := open(in)
	if err != nil {
		return nil, err
	}
	return read(in, r, r.SeparateClusters())
}

// ReadMerged is like Apart, but each Set has as many roots as can be in one cluster.
func ReadMerged(in Input) ([]*Set, error) {
	r, err := open(in)
	if err != nil {
		return nil, err
	}
	return read(in, r, r.MergedClusters())
}

// ReadPerRootAndMerged returns Apart and Together, and renders the files once. The Sets are the same if no roots can be
// joined.
func ReadPerRootAndMerged(in Input) (apart, together []*Set, err error) {
	r, err := open(in)
	if err != nil {
		return nil, nil, err
	}
	joined := r.MergedClusters()
	if apart, err = read(in, r, r.SeparateClusters()); err != nil || (len(joined) == len(apart) && len(apart) <= 2) {
		return apart, apart, err
	}
	together, err = read(in, r, joined)
	return apart, together, err
}

func open(in Input) (*repository.Repository, error) {
	if in.Namespace != "" && len(validation.IsDNS1123Label(in.Namespace)) > 0 {
		return nil, fmt.Errorf("%q is not a valid name of a namespace", in.Namespace)
	}
	return repository.Read(in)
}

func read(in Input, r *repository.Repository, clusters []*repository.Root) (all []*Set, err error) {
	namespace := cmp.Or(in.Namespace, corev1.NamespaceDefault)
	for i, root := range clusters {
		s := newSet(namespace)
		s.Root = root.Name
		s.Unrendered.root = root
		if i == 0 {
			s.SkippedFiles = r.SkippedFiles
			s.addProblems(r.Problems...)
		}
		if err := s.readRoot(root); err != nil {
			return nil, err
		}
		all = append(all, s)
	}

	collectVendors(all)
	var kinds []string
	for _, s := range all {
		kinds = append(kinds, s.UnknownKinds...)
	}

	slices.Sort(kinds)
	kinds = slices.Compact(kinds)
	for _, s := range all {
		s.Unrendered.sets = all
		s.Unrendered.unknownKinds = kinds
	}

	if !slices.ContainsFunc(all, func(s *Set) bool { return s.found+len(s.Problems) > 0 }) {
		return nil, errors.New("no Kubernetes object in " + in.Name())
	}
	return all, nil
}

func newSet(namespace string) *Set {
	s := &Set{
		namespace: namespace,
		byKey:     map[key]*object{},
		custom:    map[string][]*object{},
		pods:      map[string][]*pod{},
		byLabel:   map[label][]*pod{},
		Routes:    Routes{map[key]key{}},
		secrets:   map[key]*object{},
	}
	s.Placeholders = &Placeholders{set: s, written: map[string]string{}}
	s.Unrendered = &UnrenderedSources{own: s, unseen: map[model.ObjectRef]string{}}
	return s
}

func (s *Set) readRoot(root *repository.Root) error {
	s.addProblems(root.Problems...)
	s.Unrendered.rendered = slices.ContainsFunc(root.Documents, func(d *document.Document) bool {
		_, run := d.Origin()
		return run != ""
	})

	for _, d := range root.Documents {
		s.readDocument(d)
		if s.found > maxObjects {
			return fmt.Errorf("the manifests have more than the limit of %d objects", maxObjects)
		}
	}

	s.borrow(root.SharedDocuments)
	if err := s.build(); err != nil {
		return err
	}

	slices.Sort(s.UnknownKinds)
	s.UnknownKinds = slices.Compact(s.UnknownKinds)
	return nil
}

// borrow adds objects of other roots. Like made-up ones, they have no place in the files and get no findings.
func (s *Set) borrow(documents []*document.Document) {
	others := newSet(s.namespace)
	others.Placeholders.written = s.Placeholders.written
	for _, d := range documents {
		others.readDocument(d)
	}

	for _, o := range others.objects {
		if svc, ok := o.typed.(*corev1.Service); ok { // only its ports matter, and it must take no address or node port
			o.rejected = o.rejected || svc.Spec.Type == corev1.ServiceTypeExternalName
			svc.Spec = corev1.ServiceSpec{Ports: svc.Spec.Ports}
			setDefaults(svc)
		}
		if !o.rejected && s.byKey[o.key] == nil {
			o.doc = nil
			o.borrowed = true
			s.add(o)
		}
	}
}

func (s *Set) addProblems(all ...document.Diagnostic) {
	for _, p := range all {
		// A root may render one kustomization several times.
		problem := p
		problem.Reason = redact.Text(p.Reason)
		if !slices.Contains(s.Problems, problem) {
			s.Problems = append(s.Problems, problem)
		}
	}
}
