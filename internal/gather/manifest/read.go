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
	r, err := openRepository(in)
	if err != nil {
		return nil, err
	}
	return readSets(in, r, r.SeparateClusters())
}

// ReadMerged is like Apart, but each Set has as many roots as can be in one cluster.
func ReadMerged(in Input) ([]*Set, error) {
	r, err := openRepository(in)
	if err != nil {
		return nil, err
	}
	return readSets(in, r, r.MergedClusters())
}

// ReadPerRootAndMerged returns Apart and Together, and renders the files once. The Sets are the same if no roots can be
// joined.
func ReadPerRootAndMerged(in Input) (perRoot, merged []*Set, err error) {
	r, err := openRepository(in)
	if err != nil {
		return nil, nil, err
	}
	clusters := r.MergedClusters()
	if perRoot, err = readSets(in, r, r.SeparateClusters()); err != nil || (len(clusters) == len(perRoot) && len(perRoot) <= 2) {
		return perRoot, perRoot, err
	}
	merged, err = readSets(in, r, clusters)
	return perRoot, merged, err
}

func openRepository(in Input) (*repository.Repository, error) {
	if in.Namespace != "" && len(validation.IsDNS1123Label(in.Namespace)) > 0 {
		return nil, fmt.Errorf("%q is not a valid name of a namespace", in.Namespace)
	}
	return repository.Read(in)
}

func readSets(in Input, repo *repository.Repository, clusters []*repository.Root) (sets []*Set, err error) {
	namespace := cmp.Or(in.Namespace, corev1.NamespaceDefault)
	for i, root := range clusters {
		s := newSet(namespace)
		s.Root = root.Name
		s.Unrendered.root = root
		if i == 0 {
			s.SkippedFiles = repo.SkippedFiles
			s.addProblems(repo.Problems...)
		}
		if err := s.readRoot(root); err != nil {
			return nil, err
		}
		sets = append(sets, s)
	}

	collectThirdParty(sets)
	var kinds []string
	for _, s := range sets {
		kinds = append(kinds, s.UnknownKinds...)
	}

	slices.Sort(kinds)
	kinds = slices.Compact(kinds)
	for _, s := range sets {
		s.Unrendered.allSets = sets
		s.Unrendered.unknownKinds = kinds
	}

	if !slices.ContainsFunc(sets, func(s *Set) bool { return s.objectCount+len(s.Problems) > 0 }) {
		return nil, errors.New("no Kubernetes object in " + in.Name())
	}
	return sets, nil
}

func newSet(namespace string) *Set {
	s := &Set{
		defaultNamespace:  namespace,
		byKey:             map[objectKey]*object{},
		operatorResources: map[string][]*object{},
		podsByNamespace:   map[string][]*pod{},
		podsByLabel:       map[label][]*pod{},
		Routes:            Routes{map[objectKey]objectKey{}},
		secrets:           map[objectKey]*object{},
	}
	s.Placeholders = &Placeholders{set: s, variablesByStandIn: map[string]string{}}
	s.Unrendered = &UnrenderedSources{set: s, unseenReasons: map[model.ObjectRef]string{}}
	return s
}

func (s *Set) readRoot(root *repository.Root) error {
	s.addProblems(root.Problems...)
	s.Unrendered.hasRenderedDocuments = slices.ContainsFunc(root.Documents, func(d *document.Document) bool {
		_, run := d.Origin()
		return run != ""
	})

	for _, d := range root.Documents {
		s.readDocument(d)
		if s.objectCount > maxObjects {
			return fmt.Errorf("the manifests have more than the limit of %d objects", maxObjects)
		}
	}

	s.borrowObjects(root.SharedDocuments)
	if err := s.buildCluster(); err != nil {
		return err
	}

	slices.Sort(s.UnknownKinds)
	s.UnknownKinds = slices.Compact(s.UnknownKinds)
	return nil
}

// borrowObjects adds objects of other roots. Like made-up ones, they have no place in the files and get no findings.
func (s *Set) borrowObjects(documents []*document.Document) {
	others := newSet(s.defaultNamespace)
	others.Placeholders.variablesByStandIn = s.Placeholders.variablesByStandIn
	for _, d := range documents {
		others.readDocument(d)
	}

	for _, o := range others.objects {
		if svc, ok := o.typed.(*corev1.Service); ok { // only its ports matter, and it must take no address or node port
			o.rejected = o.rejected || svc.Spec.Type == corev1.ServiceTypeExternalName
			svc.Spec = corev1.ServiceSpec{Ports: svc.Spec.Ports}
			setDefaults(svc)
		}
		if !o.rejected && s.byKey[o.objectKey] == nil {
			o.doc = nil
			o.borrowed = true
			s.addObject(o)
		}
	}
}

func (s *Set) addProblems(problems ...document.Diagnostic) {
	for _, p := range problems {
		// A root may render one kustomization several times.
		problem := p
		problem.Reason = redact.Text(p.Reason)
		if !slices.Contains(s.Problems, problem) {
			s.Problems = append(s.Problems, problem)
		}
	}
}
