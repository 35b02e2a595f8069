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

// Input lists the files and directories to read.
type Input = repository.Input

// ErrNoObjects means that the input has neither objects nor problems.
var ErrNoObjects = errors.New("no Kubernetes object")

// ReadPerRoot returns one Set for each root. Errors within files are reported as Problems; those that belong to no root
// go into the first Set. It returns an error if a path is unreadable, a limit is exceeded, or the input has neither
// objects nor problems.
func ReadPerRoot(in Input) ([]*Set, error) {
	r, err := openRepository(in)
	if err != nil {
		return nil, err
	}
	return readSets(in, r, r.SeparateClusters())
}

// ReadMerged is like ReadPerRoot, but each Set combines as many roots as can coexist in one cluster.
func ReadMerged(in Input) ([]*Set, error) {
	r, err := openRepository(in)
	if err != nil {
		return nil, err
	}
	return readSets(in, r, r.MergedClusters())
}

// ReadPerRootAndMerged returns the results of both ReadPerRoot and ReadMerged, but renders the files only once. Both
// results are the same Sets if no roots can be merged.
func ReadPerRootAndMerged(in Input) (perRoot, merged []*Set, err error) {
	r, err := openRepository(in)
	if err != nil {
		return nil, nil, err
	}

	clusters := r.MergedClusters()
	perRoot, err = readSets(in, r, r.SeparateClusters())
	nothingToMerge := len(clusters) == len(perRoot) && len(perRoot) <= 2
	if err != nil || nothingToMerge {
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

// readSets builds one Set for each cluster, and links the Sets so that each can refer to the others in explanations.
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
		return nil, fmt.Errorf("%w in %s", ErrNoObjects, in.Name())
	}
	return sets, nil
}

func newSet(namespace string) *Set {
	s := &Set{
		defaultNamespace:     namespace,
		byKey:                map[objectKey]*object{},
		unsupportedByKey:     map[objectKey]*object{},
		operatorResources:    map[string][]*object{},
		podsByNamespace:      map[string][]*pod{},
		podsByLabel:          map[label][]*pod{},
		Routes:               Routes{map[objectKey]objectKey{}},
		certificatesBySecret: map[objectKey]*object{},
	}
	s.Placeholders = &Placeholders{set: s, variablesByStandIn: map[string]string{}}
	s.Unrendered = &UnrenderedSources{set: s, mayExistReasons: map[model.ObjectRef]string{}}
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

	s.addObjectsOfOtherRoots(root.SharedDocuments)
	if err := s.buildCluster(); err != nil {
		return err
	}

	slices.Sort(s.UnknownKinds)
	s.UnknownKinds = slices.Compact(s.UnknownKinds)
	return nil
}

// addObjectsOfOtherRoots adds objects that belong to other roots. Like synthetic objects, they have no position and get
// no findings.
func (s *Set) addObjectsOfOtherRoots(documents []*document.Document) {
	// Parse the documents in a temporary Set, to discard their problems. The two Sets share their variable stand-ins, so
	// that s can show the original variables in messages.
	others := newSet(s.defaultNamespace)
	others.Placeholders.variablesByStandIn = s.Placeholders.variablesByStandIn
	for _, d := range documents {
		others.readDocument(d)
	}

	for _, o := range others.objects {
		// keep only the ports, so that the Service's ClusterIP cannot conflict with one in s
		if svc, ok := o.typed.(*corev1.Service); ok {
			o.rejected = o.rejected || svc.Spec.Type == corev1.ServiceTypeExternalName
			svc.Spec = corev1.ServiceSpec{Ports: svc.Spec.Ports}
			setDefaults(svc)
		}
		if !o.rejected && s.byKey[o.objectKey] == nil {
			o.doc = nil
			o.fromOtherRoot = true
			s.addObject(o)
		}
	}
}

// addProblems records problems with their credentials redacted. It skips duplicates, because a root may render the same
// kustomization several times.
func (s *Set) addProblems(problems ...document.Diagnostic) {
	for _, problem := range problems {
		problem.Reason = redact.Text(problem.Reason)
		if !slices.Contains(s.Problems, problem) {
			s.Problems = append(s.Problems, problem)
		}
	}
}
