package manifest

import (
	"bytes"
	"cmp"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"minato/internal/gather/manifest/repository"
	"minato/internal/model"
	"minato/internal/text/plural"
)

// UnrenderedSources describes everything that may be deployed in addition to a Set: unrendered charts, remote bases,
// operators and other roots.
//
// Its Explain methods return a Finding that says why a missing object may still exist, and how to check. They return
// the zero Finding if there is no such reason.
type UnrenderedSources struct {
	mayExistReasons      map[model.ObjectRef]string // cached results of MayExistReason
	byPartialKey         map[objectKey][]*object    // index by kind and name, and by kind and namespace
	set                  *Set
	root                 *repository.Root
	allSets              []*Set   // the Sets of all roots
	unknownKinds         []string // the UnknownKinds of all roots
	hasRenderedDocuments bool     // true if the root has kustomize or Helm output, and not only plain files
	namespacelessSource  string   // for messages: the kustomization or file that sets no namespace, if -n sets none either
}

// uncheckedFinding returns a Finding for a question that only the live cluster can answer.
func uncheckedFinding(format string, args ...any) model.Finding {
	return model.UncheckedObject.Findingf(format, args...).Fixf("ask the cluster with --context")
}

// findSourceMatchingName explains why the missing object k may still exist, judging by its name. An unrendered Helm
// release may create k, an object with a variable in its name may be k, or another root may deploy k.
func (e *UnrenderedSources) findSourceMatchingName(k objectKey) model.Finding {
	return cmp.Or(e.findReleaseMatchingWords(k.namespace, k.name), e.set.Placeholders.findObjectPossiblyNamed(k),
		e.findMatchingOtherRoot(func(other *Set) bool {
			return other.Has(k.kind, k.namespace, k.name) ||
				other.Unrendered.findReleaseMatchingWords(k.namespace, k.name).Text != ""
		}),
		e.findCompatiblePart(k), e.findUnparsedDefinition(k))
}

func (e *UnrenderedSources) findPodsInOtherRoot(svc *corev1.Service) model.Finding {
	values := slices.Collect(maps.Values(svc.Spec.Selector))
	return e.findMatchingOtherRoot(func(other *Set) bool {
		return len(other.selectedPods(svc)) > 0 ||
			other.Unrendered.findReleaseMatchingWords(svc.Namespace, values...).Text != ""
	})
}

// explainNamespaceMismatch explains why namespaces a and b may be the same in the real cluster. If a kustomize base
// sets no namespace, its objects are read as "default", but may be applied to any namespace.
func (e *UnrenderedSources) explainNamespaceMismatch(a, b string) model.Finding {
	if e.namespacelessSource != "" && (a == corev1.NamespaceDefault || b == corev1.NamespaceDefault) {
		return uncheckedFinding("%s sets no namespace, and -n names none",
			e.namespacelessSource).Fixf("give -n the one that it is applied in")
	}
	return model.Finding{}
}

// isWrongNamespace reports whether a reference to o's name in the namespace referenced is probably a mistake, and was
// meant to point to o.
func (e *UnrenderedSources) isWrongNamespace(o *object, referenced string) bool {
	if o.fromOtherRoot && referenced == e.set.defaultNamespace {
		return false
	}
	return e.explainNamespaceMismatch(o.namespace, referenced).Text == ""
}

// findMatchingOtherRoot returns a Finding that names the first other root for which matches is true. It skips roots
// that conflict with this one.
func (e *UnrenderedSources) findMatchingOtherRoot(matches func(*Set) bool) model.Finding {
	for _, other := range e.allSets {
		if other != e.set && matches(other) && !other.Unrendered.root.ConflictsWith(e.root) {
			return uncheckedFinding("see %s: that root is checked apart, but may be deployed too", other.Root)
		}
	}
	return model.Finding{}
}

// findReleaseMatchingWords looks for an unrendered Helm release that may create an object named after one of the words.
// Either the word contains the release name, as "db-primary" contains "db", or the release's values contain the word.
func (e *UnrenderedSources) findReleaseMatchingWords(namespace string, words ...string) model.Finding {
	return e.findMatchingSourcesIn(namespace, func(src repository.UnrenderedSource) bool {
		return slices.ContainsFunc(words, func(word string) bool {
			return (src.Release != "" && containsDashedWords(word, src.Release)) ||
				(len(word) > 2 && chartValuesContain(src.Values, word))
		})
	})
}

// parentRefsPattern matches the parentRefs in chart values. They refer to a Gateway, but do not create it.
var parentRefsPattern = regexp.MustCompile(`"parentRefs":\[[^\]]*`)

// chartValuesContain reports whether the JSON values of a chart contain word as a string value, outside of parentRefs.
func chartValuesContain(values []byte, word string) bool {
	value := []byte(":" + strconv.Quote(word))
	return bytes.Contains(values, value) && bytes.Contains(parentRefsPattern.ReplaceAll(values, nil), value)
}

// findReleaseWithSimilarName looks for an unrendered source whose release name is close to name. Showing that source
// helps the user spot a typo.
func (e *UnrenderedSources) findReleaseWithSimilarName(namespace, name string) model.Finding {
	return e.findMatchingSourcesIn(namespace, func(src repository.UnrenderedSource) bool {
		return isSimilar(src.Release, name)
	})
}

// findSourceForNamespace looks for an unrendered source that may deploy to namespace. A source whose own namespace is
// unknown counts in three cases: namespace is the default namespace, the files have no pods in it, or the source's name
// contains it.
func (e *UnrenderedSources) findSourceForNamespace(namespace string) model.Finding {
	normalize := func(name string) string { return nonAlphanumeric.ReplaceAllString(strings.ToLower(name), "") }
	acceptsAnySource := namespace == e.set.defaultNamespace || len(e.set.declaredPods(namespace)) == 0
	return e.findMatchingSourcesIn(namespace, func(src repository.UnrenderedSource) bool {
		return src.Namespace != "" || acceptsAnySource || strings.Contains(normalize(src.Name), normalize(namespace))
	})
}

func (e *UnrenderedSources) findMatchingSourcesIn(
	namespace string, matches func(repository.UnrenderedSource) bool,
) model.Finding {
	return e.findMatchingSources(func(src repository.UnrenderedSource) bool {
		mayDeployHere := src.Namespace == namespace || src.Namespace == "" || variablePattern.MatchString(src.Namespace)
		return mayDeployHere && matches(src)
	})
}

// findMatchingSources returns a Finding that names all matching unrendered sources, or the zero Finding if none match.
func (e *UnrenderedSources) findMatchingSources(matches func(repository.UnrenderedSource) bool) model.Finding {
	var names []string
	hasChart := false
	for _, src := range e.root.Unrendered {
		if matches(src) {
			names = append(names, src.Name)
			hasChart = hasChart || src.IsRenderableChart
		}
	}

	names = slices.Compact(names)
	if len(names) == 0 {
		return model.Finding{}
	}

	verb := "were"
	if len(names) == 1 {
		verb = "was"
	}
	finding := uncheckedFinding("%s %s not rendered, and may create this", plural.List(names, 2), verb)
	if hasChart {
		return finding.Fixf("render the charts with --helm --helm-download, or %s", finding.Fix)
	}
	return finding
}

var policyValuePattern = regexp.MustCompile(`(?i)networkpolic`)

// ExplainMissingPolicies explains why a namespace may have more network policies than the files show.
func (e *UnrenderedSources) ExplainMissingPolicies(namespace string) model.Finding {
	chart := e.findMatchingSourcesIn(namespace, func(src repository.UnrenderedSource) bool {
		return (src.Namespace != "" && policyValuePattern.Match(src.Values)) || strings.Contains(src.Release, "polic")
	})
	return cmp.Or(chart, e.findMatchingOtherRoot(func(other *Set) bool {
		return slices.ContainsFunc(other.objects, func(o *object) bool {
			return strings.Contains(o.kind, "NetworkPolicy") && (o.namespace == namespace || o.namespace == "") &&
				e.set.byKey[o.objectKey] == nil
		})
	}))
}

// ExplainMissingClients explains why a namespace may have more client pods, or more policies that admit clients, than
// the files show.
func (e *UnrenderedSources) ExplainMissingClients(namespace string) model.Finding {
	return cmp.Or(e.ExplainMissingPolicies(namespace),
		e.findPossibleCreator(namespace, "the clients", "pods", "jobs", "deployments"),
		e.findMatchingOtherRoot(func(other *Set) bool { return len(other.declaredPods(namespace)) > 0 }))
}

// ExplainMissingKinds explains why the real cluster may have more objects of the given kinds than the files. Such
// objects could make a finding wrong; cause is that finding's Cause.
func (e *UnrenderedSources) ExplainMissingKinds(kinds model.UnreadKinds, cause model.ObjectRef) model.Finding {
	switch {
	case kinds&model.UnreadServices != 0 && cause.Kind == "Service" && cause.Name != "":
		return e.ExplainMissingService(cause.Namespace, cause.Name)
	case kinds&(model.UnreadServices|model.UnreadMiddlewares) != 0 && cause.Name != "":
		return e.explainMissingObject(objectKey{cause.Kind, cause.Namespace, cause.Name},
			e.findSourceForNamespace(cause.Namespace))
	case kinds&model.UnreadBackends != 0:
		return e.ExplainMissingPods(cause.Namespace, cause.Name)
	case kinds&model.UnreadRoutes != 0:
		return e.ExplainMissingRoute(cause.Name)
	case kinds&model.UnreadClients != 0:
		return e.ExplainMissingClients(cause.Namespace)
	case kinds&model.UnreadPolicies != 0:
		return e.ExplainMissingPolicies(cause.Namespace)
	}
	return model.Finding{}
}
