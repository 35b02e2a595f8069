package manifest

import (
	"bytes"
	"regexp"
	"slices"
	"strings"

	networkingv1 "k8s.io/api/networking/v1"

	"minato/internal/gather/manifest/repository"
	"minato/internal/model"
)

var (
	// serviceAffixPattern matches the words that people add to the name of a Service in one place, and forget in another.
	serviceAffixPattern = regexp.MustCompile(`^(svc|service|srv)-|-?(svc|service|srv)$`)
	// databaseGroupPattern matches the API groups of operators whose Services are no backends of Ingresses or HTTPRoutes.
	databaseGroupPattern = regexp.MustCompile(`postgres|mysql|maria|percona|redis|valkey|dragonfly|mongo|zalan\.do`)
)

func hasWords(name, part string) bool { return strings.Contains("-"+name+"-", "-"+part+"-") }

// SuggestName returns the Service or Gateway that was probably meant in place of a missing one. It returns "" if there
// is none, or if a release or a resource explains the missing name.
func (e *UnrenderedSources) SuggestName(missing model.ObjectRef) string {
	k := objectKey{missing.Kind, missing.Namespace, missing.Name}
	firstWord, _, _ := strings.Cut(k.name, "-")
	mentionsFirstWord := func(m repository.UnrenderedSource) bool { // such as the URL of a remote base
		return m.Release == "" && strings.Contains(strings.ReplaceAll(strings.ToLower(m.Name), "-", ""), firstWord)
	}
	if e.set.byKey[k] != nil || e.explainByName(k).Text != "" || e.explainBySourceIn(k.namespace, mentionsFirstWord).Text != "" {
		return ""
	}

	for _, o := range e.set.objects {
		if o.kind != k.kind || (o.doc == nil && !o.borrowed) {
			continue
		}

		same := o.namespace == k.namespace && serviceAffixPattern.ReplaceAllString(o.name, "") == serviceAffixPattern.ReplaceAllString(k.name, "")
		near := same || (o.name == k.name && e.explainNamespaceMismatch(o.namespace, k.namespace).Text == "" &&
			!(o.borrowed && k.namespace == e.set.defaultNamespace)) ||
			(o.namespace == k.namespace && k.kind == "Service" && e.set.Routes.RouteToService(o.namespace, o.name) == "" &&
				(hasWords(k.name, o.name) || (strings.HasPrefix(o.name, k.name) && !hasWords(o.name, k.name)) ||
					(o.doc != nil && o.doc.Chart != nil && hasWords(o.name, k.name))))
		if near && !slices.ContainsFunc(e.set.operatorResources[k.namespace], func(c *object) bool {
			return (hasWords(k.name, c.name) || hasWords(k.name, strings.ToLower(c.kind))) &&
				!(same && databaseGroupPattern.MatchString(c.apiGroup()))
		}) {
			return o.objectKey.String()
		}
	}
	return ""
}

// SuggestClasses returns the IngressClasses of the files if an Ingress is the only one that names another class, and
// nothing in the files may install a controller for that. Clusters bring classes of their own, so it takes two
// Ingresses of the known classes too.
func (e *UnrenderedSources) SuggestClasses(class string) (known []string) {
	ingressesByClass := map[string]map[objectKey]bool{}
	knownClassUses := 0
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

		if slices.ContainsFunc(s.Unrendered.root.Unrendered, func(m repository.UnrenderedSource) bool {
			return strings.Contains(m.Name, class) || bytes.Contains(m.Values, []byte(class)) ||
				strings.Contains(m.Name, "ingress") || strings.Contains(m.Name, "load-balancer")
		}) {
			return nil
		}
	}

	for _, name := range known {
		knownClassUses += len(ingressesByClass[name])
	}

	if slices.Contains(known, class) || len(ingressesByClass[class]) != 1 || knownClassUses < 2 || e.set.Placeholders.Restore(class) != class {
		return nil
	}
	return known
}
