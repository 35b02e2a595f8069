package manifest

import (
	"bytes"
	"regexp"
	"slices"
	"strings"

	networkingv1 "k8s.io/api/networking/v1"

	"minato/internal/gather/manifest/repository"
	"minato/internal/model"
	"minato/internal/text/typo"
)

var (
	// serviceAffixPattern matches prefixes and suffixes such as "-svc", which are often forgotten in references to a
	// Service.
	serviceAffixPattern = regexp.MustCompile(`^(svc|service|srv)-|-?(svc|service|srv)$`)
	// databaseGroupPattern matches the API groups of database operators. Their Services are never HTTP backends.
	databaseGroupPattern = regexp.MustCompile(`postgres|mysql|maria|percona|redis|valkey|dragonfly|mongo|zalan\.do`)
)

// containsDashedWords reports whether part occurs in name as whole, dash-separated words.
func containsDashedWords(name, part string) bool { return strings.Contains("-"+name+"-", "-"+part+"-") }

// SuggestName returns the Service or Gateway that was probably meant instead of a missing one. It returns "" if there
// is no candidate, or if an unrendered release or a custom resource may create the missing object.
func (e *UnrenderedSources) SuggestName(missing model.ObjectRef) string {
	k := objectKey{missing.Kind, missing.Namespace, missing.Name}
	firstWord, _, _ := strings.Cut(k.name, "-")
	// for example, the URL of a remote base contains the word
	mentionsFirstWord := func(m repository.UnrenderedSource) bool {
		return m.Release == "" && strings.Contains(strings.ReplaceAll(strings.ToLower(m.Name), "-", ""), firstWord)
	}
	if e.set.byKey[k] != nil || e.findSourceMatchingName(k).Text != "" ||
		e.findMatchingSourcesIn(k.namespace, mentionsFirstWord).Text != "" {
		return ""
	}

	for _, o := range e.set.objects {
		if o.kind != k.kind || (o.doc == nil && !o.fromOtherRoot) {
			continue
		}

		differsByAffix := o.namespace == k.namespace && trimServiceAffix(o.name) == trimServiceAffix(k.name)
		inOtherNamespace := o.name == k.name && e.isWrongNamespace(o, k.namespace)
		if !differsByAffix && !inOtherNamespace && !e.isUnusedServiceWithSimilarName(o, k) {
			continue
		}

		// Do not suggest o if an operator is likely to create an object with the missing name.
		mayCreateMissing := func(resource *object) bool {
			if differsByAffix && databaseGroupPattern.MatchString(resource.apiGroup()) {
				return false
			}
			return containsDashedWords(k.name, resource.name) || containsDashedWords(k.name, strings.ToLower(resource.kind))
		}
		if !slices.ContainsFunc(e.set.operatorResources[k.namespace], mayCreateMissing) {
			return o.objectKey.String()
		}
	}
	return ""
}

func trimServiceAffix(name string) string {
	return serviceAffixPattern.ReplaceAllString(name, "")
}

// isUnusedServiceWithSimilarName reports whether o may be the Service that was meant instead of the missing one. It
// must be in the same namespace, be the backend of no route, and have a name that contains the missing name or is
// contained in it.
func (e *UnrenderedSources) isUnusedServiceWithSimilarName(o *object, missing objectKey) bool {
	if missing.kind != "Service" || o.namespace != missing.namespace {
		return false
	}
	if e.set.Routes.RouteToService(o.namespace, o.name) != "" {
		return false
	}

	if containsDashedWords(missing.name, o.name) {
		return true
	}
	if containsDashedWords(o.name, missing.name) {
		return o.doc != nil && o.doc.Chart != nil // charts add words such as the release name
	}
	return strings.HasPrefix(o.name, missing.name)
}

// SuggestClasses returns the IngressClasses defined in the files if class is probably a mistake, and nil otherwise. All
// of the following must hold: exactly one Ingress uses class, at least two Ingresses use the defined classes, and no
// unrendered source may install a controller for class.
func (e *UnrenderedSources) SuggestClasses(class string) (known []string) {
	ingressesByClass := map[string]map[objectKey]bool{}
	mayInstallController := func(src repository.UnrenderedSource) bool {
		return strings.Contains(src.Name, class) || bytes.Contains(src.Values, []byte(class)) ||
			strings.Contains(src.Name, "ingress") || strings.Contains(src.Name, "load-balancer")
	}

	for _, s := range e.allSets {
		for _, o := range s.objects {
			if i, ok := o.typed.(*networkingv1.Ingress); ok && i.Spec.IngressClassName != nil {
				name := *i.Spec.IngressClassName
				if ingressesByClass[name] == nil {
					ingressesByClass[name] = map[objectKey]bool{}
				}
				ingressesByClass[name][o.objectKey] = true
			} else if o.kind == "IngressClass" && !slices.Contains(known, o.name) {
				known = append(known, o.name)
			}
		}

		if slices.ContainsFunc(s.Unrendered.root.Unrendered, mayInstallController) {
			return nil
		}
	}

	knownClassUses := 0
	for _, name := range known {
		knownClassUses += len(ingressesByClass[name])
	}

	isOutlier := !slices.Contains(known, class) && len(ingressesByClass[class]) == 1 && knownClassUses >= 2
	hasVariable := e.set.Placeholders.Restore(class) != class
	if !isOutlier || hasVariable {
		return nil
	}
	return known
}

// SuggestNameDespitePermission returns the Service that was probably meant instead of a missing one, if only a
// workload's permission to create Services speaks for the missing name. Otherwise it returns "".
func (e *UnrenderedSources) SuggestNameDespitePermission(missing model.ObjectRef) string {
	permission := e.findWorkloadAllowedToCreate(missing.Namespace, "it", "services")
	if missing.Kind != "Service" || permission.Text == "" ||
		e.ExplainMissingService(missing.Namespace, missing.Name).Text != permission.Text {
		return ""
	}

	for _, o := range e.objectsWithSameNameOrNamespace(objectKey{missing.Kind, missing.Namespace, missing.Name}) {
		isLonger := containsDashedWords(o.name, missing.Name) || typo.Abbreviates(missing.Name, o.name)
		if o.doc != nil && o.namespace == missing.Namespace && isLonger {
			return o.objectKey.String()
		}
	}
	return ""
}
