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
	unseen       map[model.ObjectRef]string // the answers of Unseen
	partial      map[key][]*object          // by keys without a name or without a namespace
	own          *Set
	root         *repository.Root
	sets         []*Set   // of all roots
	unknownKinds []string // of all roots
	rendered     bool     // the root has kustomizations or charts, so a plain file is not simply applied as it is
	open         string   // what leaves an object without a namespace, if the user has named none
}

// mayExist is a reason that only the cluster can settle.
func mayExist(format string, v ...any) model.Finding {
	return model.UncheckedObject.Findingf(format, v...).Fixf("ask the cluster with --context")
}

// makes answers for an object whose name points to its source.
func (e *UnrenderedSources) makes(k key) model.Finding {
	return cmp.Or(e.named(k.namespace, k.name), e.own.Placeholders.mayExist(k),
		e.beside(func(other *Set) bool {
			return other.Has(k.kind, k.namespace, k.name) || other.Unrendered.named(k.namespace, k.name).Text != ""
		}))
}

func (e *UnrenderedSources) podsOf(svc *corev1.Service) model.Finding {
	values := slices.Collect(maps.Values(svc.Spec.Selector))
	return e.beside(func(other *Set) bool {
		return len(other.selected(svc)) > 0 || other.Unrendered.named(svc.Namespace, values...).Text != ""
	})
}

// unplaced answers for two objects in different namespaces. A base often leaves its namespace to whoever applies it.
func (e *UnrenderedSources) unplaced(a, b string) model.Finding {
	if e.open != "" && (a == corev1.NamespaceDefault || b == corev1.NamespaceDefault) {
		return mayExist("%s sets no namespace, and -n names none", e.open).Fixf("give -n the one that it is applied in")
	}
	return model.Finding{}
}

func (e *UnrenderedSources) beside(has func(*Set) bool) model.Finding {
	for _, other := range e.sets {
		if root := other.Unrendered.root; other != e.own && has(other) && !root.ConflictsWith(e.root) {
			return mayExist("see %s: that root is checked apart, but may be deployed too", other.Root)
		}
	}
	return model.Finding{}
}

// named answers for a maker whose release is part of one of the words, or whose values have one of them. Charts keep
// the name of a release in one piece.
func (e *UnrenderedSources) named(namespace string, words ...string) model.Finding {
	return e.maker(namespace, func(m repository.UnrenderedSource) bool {
		return slices.ContainsFunc(words, func(word string) bool {
			return (m.Release != "" && hasWords(word, m.Release)) ||
				(len(word) > 2 && hasValue(m.Values, word))
		})
	})
}

// parentRefs matches values that only refer to a Gateway.
var parentRefs = regexp.MustCompile(`"parentRefs":\[[^\]]*`)

func hasValue(values []byte, word string) bool {
	value := []byte(":" + strconv.Quote(word))
	return bytes.Contains(values, value) && bytes.Contains(parentRefs.ReplaceAll(values, nil), value)
}

// like answers for a maker whose release has nearly this name, so that a reader may notice a typing error.
func (e *UnrenderedSources) like(namespace, name string) model.Finding {
	return e.maker(namespace, func(m repository.UnrenderedSource) bool { return similar(m.Release, name) })
}

// in answers for any maker of a namespace. One without a namespace counts for the default one, for those in which the
// files have no pods, and for one that is part of its name.
func (e *UnrenderedSources) in(namespace string) model.Finding {
	letters := func(name string) string { return notInLabel.ReplaceAllString(strings.ToLower(name), "") }
	open := namespace == e.own.namespace || len(e.own.ownPods(namespace)) == 0
	return e.maker(namespace, func(m repository.UnrenderedSource) bool {
		return m.Namespace != "" || open || strings.Contains(letters(m.Name), letters(namespace))
	})
}

func (e *UnrenderedSources) maker(namespace string, fits func(repository.UnrenderedSource) bool) model.Finding {
	return e.among(func(m repository.UnrenderedSource) bool {
		return (m.Namespace == namespace || m.Namespace == "" || variable.MatchString(m.Namespace)) && fits(m)
	})
}

// among answers for the makers of all namespaces.
func (e *UnrenderedSources) among(fits func(repository.UnrenderedSource) bool) model.Finding {
	var names []string
	charts := false
	for _, m := range e.root.Unrendered {
		if fits(m) {
			names = append(names, m.Name)
			charts = charts || m.IsRenderableChart
		}
	}

	names = slices.Compact(names)
	if len(names) == 0 {
		return model.Finding{}
	}

	why := mayExist("%s %s not rendered, and may create this", plural.List(names, 2),
		map[bool]string{true: "was", false: "were"}[len(names) == 1])
	if charts {
		return why.Fixf("render the charts with --helm --helm-download, or %s", why.Fix)
	}
	return why
}

// policyValue matches the values of a chart that has policies.
var policyValue = regexp.MustCompile(`(?i)networkpolic`)

// ExplainMissingPolicies says why further policies may hold in a namespace.
func (e *UnrenderedSources) ExplainMissingPolicies(namespace string) model.Finding {
	chart := e.maker(namespace, func(m repository.UnrenderedSource) bool {
		return (m.Namespace != "" && policyValue.Match(m.Values)) || strings.Contains(m.Release, "polic")
	})
	return cmp.Or(chart, e.beside(func(other *Set) bool {
		return slices.ContainsFunc(other.objects, func(o *object) bool {
			return strings.Contains(o.kind, "NetworkPolicy") && (o.namespace == namespace || o.namespace == "") &&
				e.own.byKey[o.key] == nil
		})
	}))
}

// ExplainMissingClients says why a namespace may have further pods, or further policies that admit some.
func (e *UnrenderedSources) ExplainMissingClients(namespace string) model.Finding {
	return cmp.Or(e.ExplainMissingPolicies(namespace), e.creator(namespace, "the clients", "pods", "jobs", "deployments"),
		e.beside(func(other *Set) bool { return len(other.ownPods(namespace)) > 0 }))
}

// ExplainMissingKinds says why further objects of some kinds may exist, for a finding with a Cause.
func (e *UnrenderedSources) ExplainMissingKinds(kinds model.UnreadKinds, cause model.ObjectRef) model.Finding {
	switch {
	case kinds&model.UnreadServices != 0 && cause.Kind == "Service" && cause.Name != "":
		return e.ExplainMissingService(cause.Namespace, cause.Name)
	case kinds&(model.UnreadServices|model.UnreadMiddlewares) != 0 && cause.Name != "":
		return e.object(key{cause.Kind, cause.Namespace, cause.Name}, e.in(cause.Namespace))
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
