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

// UnrenderedSources is what may be deployed beside a Set: by its charts, remote bases and operators, and by the other
// roots. Each method says why something that the Set lacks may exist, and how to find out. The answer is zero if there
// is no such reason.
type UnrenderedSources struct {
	unseenReasons        map[model.ObjectRef]string // the answers of Unseen
	byPartialKey         map[objectKey][]*object    // by keys without a name or without a namespace
	set                  *Set
	root                 *repository.Root
	allSets              []*Set   // of all roots
	unknownKinds         []string // of all roots
	hasRenderedDocuments bool     // the root has kustomizations or charts, so a plain file is not simply applied as it is
	namespacelessSource  string   // what leaves an object without a namespace, if the user has named none
}

// uncheckedFinding is a reason that only the cluster can settle.
func uncheckedFinding(format string, args ...any) model.Finding {
	return model.UncheckedObject.Findingf(format, args...).Fixf("ask the cluster with --context")
}

// explainByName answers for an object whose name points to its source.
func (e *UnrenderedSources) explainByName(k objectKey) model.Finding {
	return cmp.Or(e.explainByRelease(k.namespace, k.name), e.set.Placeholders.explainObjectName(k),
		e.explainByOtherRoot(func(other *Set) bool {
			return other.Has(k.kind, k.namespace, k.name) || other.Unrendered.explainByRelease(k.namespace, k.name).Text != ""
		}))
}

func (e *UnrenderedSources) explainPodsInOtherRoot(svc *corev1.Service) model.Finding {
	values := slices.Collect(maps.Values(svc.Spec.Selector))
	return e.explainByOtherRoot(func(other *Set) bool {
		return len(other.selectedPods(svc)) > 0 || other.Unrendered.explainByRelease(svc.Namespace, values...).Text != ""
	})
}

// explainNamespaceMismatch answers for two objects in different namespaces. A base often leaves its namespace to whoever applies it.
func (e *UnrenderedSources) explainNamespaceMismatch(a, b string) model.Finding {
	if e.namespacelessSource != "" && (a == corev1.NamespaceDefault || b == corev1.NamespaceDefault) {
		return uncheckedFinding("%s sets no namespace, and -n names none", e.namespacelessSource).Fixf("give -n the one that it is applied in")
	}
	return model.Finding{}
}

func (e *UnrenderedSources) explainByOtherRoot(matches func(*Set) bool) model.Finding {
	for _, other := range e.allSets {
		if root := other.Unrendered.root; other != e.set && matches(other) && !root.ConflictsWith(e.root) {
			return uncheckedFinding("see %s: that root is checked apart, but may be deployed too", other.Root)
		}
	}
	return model.Finding{}
}

// explainByRelease answers for a maker whose release is part of one of the words, or whose values have one of them. Charts keep
// the name of a release in one piece.
func (e *UnrenderedSources) explainByRelease(namespace string, words ...string) model.Finding {
	return e.explainBySourceIn(namespace, func(src repository.UnrenderedSource) bool {
		return slices.ContainsFunc(words, func(word string) bool {
			return (src.Release != "" && hasWords(word, src.Release)) ||
				(len(word) > 2 && hasValue(src.Values, word))
		})
	})
}

// parentRefsPattern matches values that only refer to a Gateway.
var parentRefsPattern = regexp.MustCompile(`"parentRefs":\[[^\]]*`)

func hasValue(values []byte, word string) bool {
	value := []byte(":" + strconv.Quote(word))
	return bytes.Contains(values, value) && bytes.Contains(parentRefsPattern.ReplaceAll(values, nil), value)
}

// explainBySimilarRelease answers for a maker whose release has nearly this name, so that a reader may notice a typing error.
func (e *UnrenderedSources) explainBySimilarRelease(namespace, name string) model.Finding {
	return e.explainBySourceIn(namespace, func(src repository.UnrenderedSource) bool { return isSimilar(src.Release, name) })
}

// explainByNamespace answers for any maker of a namespace. One without a namespace counts for the default one, for those in which the
// files have no pods, and for one that is part of its name.
func (e *UnrenderedSources) explainByNamespace(namespace string) model.Finding {
	normalize := func(name string) string { return nonAlphanumeric.ReplaceAllString(strings.ToLower(name), "") }
	acceptsAnySource := namespace == e.set.defaultNamespace || len(e.set.declaredPods(namespace)) == 0
	return e.explainBySourceIn(namespace, func(src repository.UnrenderedSource) bool {
		return src.Namespace != "" || acceptsAnySource || strings.Contains(normalize(src.Name), normalize(namespace))
	})
}

func (e *UnrenderedSources) explainBySourceIn(namespace string, matches func(repository.UnrenderedSource) bool) model.Finding {
	return e.explainBySource(func(src repository.UnrenderedSource) bool {
		return (src.Namespace == namespace || src.Namespace == "" || variablePattern.MatchString(src.Namespace)) && matches(src)
	})
}

// explainBySource answers for the makers of all namespaces.
func (e *UnrenderedSources) explainBySource(matches func(repository.UnrenderedSource) bool) model.Finding {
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

	why := uncheckedFinding("%s %s not rendered, and may create this", plural.List(names, 2),
		map[bool]string{true: "was", false: "were"}[len(names) == 1])
	if hasChart {
		return why.Fixf("render the charts with --helm --helm-download, or %s", why.Fix)
	}
	return why
}

// policyValuePattern matches the values of a chart that has policies.
var policyValuePattern = regexp.MustCompile(`(?i)networkpolic`)

// ExplainMissingPolicies says why further policies may hold in a namespace.
func (e *UnrenderedSources) ExplainMissingPolicies(namespace string) model.Finding {
	chart := e.explainBySourceIn(namespace, func(src repository.UnrenderedSource) bool {
		return (src.Namespace != "" && policyValuePattern.Match(src.Values)) || strings.Contains(src.Release, "polic")
	})
	return cmp.Or(chart, e.explainByOtherRoot(func(other *Set) bool {
		return slices.ContainsFunc(other.objects, func(o *object) bool {
			return strings.Contains(o.kind, "NetworkPolicy") && (o.namespace == namespace || o.namespace == "") &&
				e.set.byKey[o.objectKey] == nil
		})
	}))
}

// ExplainMissingClients says why a namespace may have further pods, or further policies that admit some.
func (e *UnrenderedSources) ExplainMissingClients(namespace string) model.Finding {
	return cmp.Or(e.ExplainMissingPolicies(namespace), e.explainByCreator(namespace, "the clients", "pods", "jobs", "deployments"),
		e.explainByOtherRoot(func(other *Set) bool { return len(other.declaredPods(namespace)) > 0 }))
}

// ExplainMissingKinds says why further objects of some kinds may exist, for a finding with a Cause.
func (e *UnrenderedSources) ExplainMissingKinds(kinds model.UnreadKinds, cause model.ObjectRef) model.Finding {
	switch {
	case kinds&model.UnreadServices != 0 && cause.Kind == "Service" && cause.Name != "":
		return e.ExplainMissingService(cause.Namespace, cause.Name)
	case kinds&(model.UnreadServices|model.UnreadMiddlewares) != 0 && cause.Name != "":
		return e.explainMissingObject(objectKey{cause.Kind, cause.Namespace, cause.Name}, e.explainByNamespace(cause.Namespace))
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
