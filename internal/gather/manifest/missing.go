package manifest

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/util/intstr"

	"minato/internal/gather/manifest/document"
	"minato/internal/model"
	"minato/internal/source"
)

// configKindSuffixes lists the kind suffixes of common custom resources that only hold configuration and create no pods
// or Services.
var configKindSuffixes = []string{
	"Monitor", "Monitoring", "Scrape", "Probe", "Rule", "Rules", "Dashboard", "Certificate", "Issuer", "Secret", "Store",
	"Policy", "Route", "RouteTCP", "RouteUDP", "Middleware", "Option", "Class", "Config", "Constraints", "Grant",
	"VirtualService", "Authentication", "Autoscaler", "ScaledObject", "Backup", "AddressPool", "Advertisement",
	"Repository", "ReplicationSource", "ReplicationDestination", "Alert", "Provider", "Endpoint",
}

// readCustomResource reads a custom resource. A resource with a selector and a pod template is treated like a
// Deployment. For other resources, an operator is assumed to be able to create any pods and Services.
func (s *Set) readCustomResource(o *object) {
	in, ok := source.LookupInput(schema.FromAPIVersionAndKind(o.apiVersion, o.kind))
	if ok && !in.IsGatewayAPI() {
		s.readSupportedCustomResource(o, in)
		return
	}

	o.workload = parseWorkload(o)
	if o.workload != nil {
		// Skip a custom kind that has the name of a built-in one, such as Knative's Service. It would replace the built-in
		// object of the same name.
		isSameCoreKind := func(b builtInKind) bool { return b.apiVersion == "v1" && b.kind() == o.kind }
		if !slices.ContainsFunc(builtInKinds, isSameCoreKind) && o.kind != model.KindGateway {
			s.addObject(o)
		}
		// A resource with a selector is an ordinary workload. Without a selector, its operator may create further pods and
		// Services.
		if o.workload.spec.Selector != nil {
			return
		}
	}

	s.unsupportedResources = append(s.unsupportedResources, o)
	s.unsupportedByKey[o.objectKey] = o
	s.reportAttachedPolicy(o)
	s.UnknownKinds = append(s.UnknownKinds, o.kind+"."+o.apiGroup())

	isConfigOnly := slices.ContainsFunc(configKindSuffixes, func(end string) bool {
		return strings.HasSuffix(o.kind, end)
	})
	if !isConfigOnly && o.name != "" { // a document without a name is a tool's configuration file
		s.operatorResources[o.namespace] = append(s.operatorResources[o.namespace], o)
	}
}

// readSupportedCustomResource reads a custom resource that minato itself consumes. An invalid field is only a warning,
// because the cluster may have a different version of the CRD.
func (s *Set) readSupportedCustomResource(o *object, in source.Input) {
	u := &unstructured.Unstructured{Object: document.DecodeLenient[map[string]any](o.json)}
	u.SetAPIVersion(o.apiVersion)
	u.SetKind(o.kind)
	u.SetNamespace(o.namespace)
	u.SetName(o.name)

	if err := in.Convert(u).Err(); err != nil {
		s.reportWarning(o, "", strings.ReplaceAll(err.Error(), "\n", "; "))
	}

	o.typed = u
	s.addObject(o)
}

// lookupService returns a Service from the files, or nil if it is missing or invalid.
func (s *Set) lookupService(namespace, name string) *corev1.Service {
	if o := s.byKey[objectKey{"Service", namespace, name}]; o != nil && !o.rejected && o.doc != nil {
		return o.typed.(*corev1.Service)
	}
	return nil
}

// ExplainMissingPods explains why a Service may have backends although the files define none. It returns the zero
// Finding if the files do define them, or if their absence looks like a mistake.
func (e *UnrenderedSources) ExplainMissingPods(namespace, name string) model.Finding {
	svc := e.set.lookupService(namespace, name)
	if svc == nil {
		return model.Finding{}
	}

	switch selected := e.set.selectedPods(svc); {
	case svc.Spec.Type == corev1.ServiceTypeExternalName:
		return model.Finding{}
	case len(svc.Spec.Selector) == 0:
		return e.explainMissingEndpoints(svc)
	case len(selected) == 1 && selected[0].owner.doc == nil:
		return uncheckedFinding("it selects the cluster's DNS, which is not in the files")
	case len(selected) > 0:
		return model.Finding{}
	}

	// The selector matches no pod in the namespace. Variables, another root or a template may supply the pods.
	why := cmp.Or(e.set.Placeholders.findPossiblySelectedWorkload(svc), e.findPodsInOtherRoot(svc),
		e.findUnparsedWorkload(svc))
	if why.Text != "" {
		return why
	}
	// pods in another namespace match, so the Service's namespace may be wrong
	if others := e.set.matchingPods(svc.Spec.Selector); len(others) > 0 {
		return cmp.Or(e.findReleaseMatchingWords(namespace, slices.Collect(maps.Values(svc.Spec.Selector))...),
			e.explainNamespaceMismatch(namespace, others[0].Namespace))
	}
	if rejected := e.rejectedWorkload(namespace); rejected != "" {
		return uncheckedFinding("%s has an error, and may make its pods", rejected).Fixf("correct that error")
	}

	// Compare the selector with each pod. nearMisses collects the selector labels that alone keep a likely backend from
	// matching.
	var nearMisses []label
	for _, p := range e.set.declaredPods(namespace) {
		missing := p.missingLabels(svc.Spec.Selector)
		if len(missing) == 1 && p.hasMisspelledLabel(missing[0]) {
			return model.Finding{} // a typo
		}
		if len(missing) < len(svc.Spec.Selector) && e.podMayLabelItself(p, missing) {
			return uncheckedFinding("%s may change the labels of pods, and may add %s while it runs",
				p.owner.objectKey, missing[0].key)
		}
		if len(missing) == 1 && p.declaresAllPorts(svc.Spec.Ports) && !p.hasService {
			return model.Finding{} // the pod has the right ports and no Service, so the selector is probably wrong
		}
		if len(missing) == 1 && (len(svc.Spec.Selector) > 1 || p.declaresAllPorts(svc.Spec.Ports)) {
			nearMisses = append(nearMisses, missing[0])
		}
	}

	if c := likeliestPodOwner(e.set.operatorResources[namespace], svc.Spec.Selector, nearMisses); c != nil {
		return uncheckedFinding("an operator may make its pods for %s", c.objectKey)
	}

	var values []string
	for _, l := range nearMisses {
		values = append(values, l.value)
	}

	// If a pod nearly matches, the selector is probably wrong, unless an unrendered release matches the value of the
	// missing label. If no pod nearly matches, anything that may create pods is an explanation.
	switch {
	case len(nearMisses) > 0:
		return e.findReleaseMatchingWords(namespace, values...)
	case e.findSourceForNamespace(namespace).Text != "":
		return cmp.Or(e.findReleaseMatchingWords(namespace, name), e.findSourceForNamespace(namespace))
	case namespace == metav1.NamespaceSystem:
		return uncheckedFinding("its pods may be those of the cluster itself")
	case len(e.set.declaredPods(namespace))+len(e.set.operatorResources[namespace]) == 0:
		return uncheckedFinding("the files have no pods in namespace %s", namespace)
	}
	return e.findPossibleCreator(namespace, "its pods", "pods", "deployments", "statefulsets", "daemonsets")
}

// likeliestPodOwner returns the custom resource whose operator may set the most labels of a selector, or nil. If
// nearMisses is not empty, the operator must be likely to set at least one of those labels.
func likeliestPodOwner(resources []*object, selector map[string]string, nearMisses []label) (best *object) {
	bestScore := 0
	for _, c := range resources {
		score := 0
		for k, v := range selector {
			if c.operatorMaySetLabel(label{k, v}) {
				score++
			}
		}
		if score > bestScore && (len(nearMisses) == 0 || slices.ContainsFunc(nearMisses, c.operatorMaySetLabel)) {
			best = c
			bestScore = score
		}
	}
	return best
}

// ExplainMissingService explains why a Service may exist although it is not in the files. It returns the zero Finding
// if the Service is in the files, or if its absence looks like a mistake.
func (e *UnrenderedSources) ExplainMissingService(namespace, name string) model.Finding {
	fallback := cmp.Or(
		e.findOperatorCreatingService(namespace, name),
		e.findSourceForNamespace(namespace),
		e.findMatchingOtherRoot(func(other *Set) bool {
			return other.Unrendered.findOperatorCreatingService(namespace, name).Text != ""
		}),
		e.findWorkloadAllowedToCreate(namespace, "it", "services"),
	)
	return e.explainMissingObject(objectKey{"Service", namespace, name}, fallback)
}

// explainMissingObject is ExplainMissingService for any kind. It returns fallback if it finds no better reason and the
// name does not look like a mistake.
func (e *UnrenderedSources) explainMissingObject(missing objectKey, fallback model.Finding) model.Finding {
	existing := e.set.byKey[missing]
	if existing != nil && existing.rejected {
		return uncheckedFinding("it has an error").Fixf("correct that error")
	}
	if existing != nil && (existing.doc != nil || existing.typed != nil) {
		return model.Finding{}
	}

	if why := e.findSourceMatchingName(missing); why.Text != "" {
		return why
	}

	// Look for signs of a mistake: a similar name in this namespace, or the same name in another namespace.
	hasSiblings := false
	hasSimilarName := false
	otherNamespace := ""
	for _, o := range e.objectsWithSameNameOrNamespace(missing) {
		isDeclared := o.doc != nil || o.fromOtherRoot
		if isDeclared && o.namespace == missing.namespace && isSimilar(o.name, missing.name) {
			hasSimilarName = true
		}
		if o.doc == nil {
			continue
		}
		if o.name == missing.name && (otherNamespace == "" || o.namespace < otherNamespace) {
			otherNamespace = o.namespace
		}
		hasSiblings = hasSiblings || o.namespace == missing.namespace
	}

	switch {
	case hasSimilarName && otherNamespace != "":
		return e.explainNamespaceMismatch(missing.namespace, otherNamespace)
	case hasSimilarName:
		return model.Finding{}
	case otherNamespace != "":
		return cmp.Or(e.findOperatorCreatingService(missing.namespace, missing.name),
			e.findSourceForNamespace(missing.namespace),
			e.findInAnyRoot(missing), // so the reference may be meant for another environment
			e.explainNamespaceMismatch(missing.namespace, otherNamespace))
	}

	fallback = cmp.Or(e.findReleaseWithSimilarName(missing.namespace, missing.name), fallback)
	if !hasSiblings && fallback.Text == "" {
		return uncheckedFinding("the files have no %ss in namespace %s", missing.kind, missing.namespace)
	}
	return fallback
}

// objectsWithSameNameOrNamespace returns the objects of k's kind that share either its namespace or its name.
func (e *UnrenderedSources) objectsWithSameNameOrNamespace(k objectKey) []*object {
	if e.byPartialKey == nil {
		e.byPartialKey = map[objectKey][]*object{}
		for _, o := range e.set.objects {
			for _, part := range []objectKey{{kind: o.kind, namespace: o.namespace}, {kind: o.kind, name: o.name}} {
				e.byPartialKey[part] = append(e.byPartialKey[part], o)
			}
		}
	}

	sameNamespace := e.byPartialKey[objectKey{kind: k.kind, namespace: k.namespace}]
	sameName := e.byPartialKey[objectKey{kind: k.kind, name: k.name}]
	return slices.Concat(sameNamespace, sameName)
}

// findOperatorCreatingService looks for a custom resource whose operator may create a Service with the given name.
// Operators take Service names from a field of the resource, or derive them from its name, kind or product.
func (e *UnrenderedSources) findOperatorCreatingService(namespace, name string) model.Finding {
	// Prefer a resource whose name is part of the Service's name. Otherwise take the first resource whose fields, kind or
	// API group resemble that name.
	var owner *object
	for _, c := range e.set.operatorResources[namespace] {
		if containsDashedWords(name, c.name) {
			owner = c
			break
		}
		if owner != nil {
			continue
		}

		product := strings.ToLower(c.kind) + " " + c.apiGroup()
		isRelatedWord := func(word string) bool {
			return len(word) > 3 && (strings.Contains(product, word) || containsDashedWords(c.name, word))
		}
		if c.operatorMaySetLabel(label{value: name}) || slices.ContainsFunc(strings.Split(name, "-"), isRelatedWord) {
			owner = c
		}
	}

	if owner == nil {
		return model.Finding{}
	}
	return uncheckedFinding("an operator may make it for %s", owner.objectKey)
}

// explainMissingEndpoints explains why a Service without a selector may get endpoints that are not in the files.
func (e *UnrenderedSources) explainMissingEndpoints(svc *corev1.Service) model.Finding {
	var empty model.Finding
	// If the files list endpoints for the Service, nothing is missing. If they have an empty Endpoints or EndpointSlice, a
	// controller may fill it at run time.
	for _, o := range e.set.objects {
		isEndpoints := o.kind == "Endpoints" && o.name == svc.Name
		isSlice := o.kind == "EndpointSlice" && o.meta.Labels["kubernetes.io/service-name"] == svc.Name
		if o.namespace != svc.Namespace || (!isEndpoints && !isSlice) {
			continue
		}

		written := document.DecodeLenient[struct {
			Endpoints []json.RawMessage `json:"endpoints"`
			Subsets   []json.RawMessage `json:"subsets"`
		}](o.json)
		if len(written.Endpoints) > 0 || len(written.Subsets) > 0 {
			return model.Finding{}
		}
		empty = uncheckedFinding("%s is empty, and a controller may fill it", o.objectKey)
	}

	if empty.Text != "" {
		return empty
	}

	for _, d := range e.root.ExcludedEndpoints {
		if m := d.Header().Metadata; cmp.Or(m.Labels["kubernetes.io/service-name"], m.Name) == svc.Name {
			return uncheckedFinding("Argo CD deploys its endpoints only with other settings than the default ones")
		}
	}
	return e.findPossibleCreator(svc.Namespace, "its endpoints", "endpoints", "endpointslices")
}

// findPossibleCreator looks for an unrendered source, a custom resource or a workload that may create one of the
// resources in a namespace. description names those resources in the message.
func (e *UnrenderedSources) findPossibleCreator(namespace, description string, resources ...string) model.Finding {
	if why := e.findSourceForNamespace(namespace); why.Text != "" {
		return why
	}
	if custom := e.set.operatorResources[namespace]; len(custom) > 0 {
		return uncheckedFinding("an operator may make %s for %s", description, custom[0].objectKey)
	}
	return e.findWorkloadAllowedToCreate(namespace, description, resources...)
}

// findWorkloadAllowedToCreate looks for a workload in a namespace whose RBAC permissions let it create one of the
// resources.
func (e *UnrenderedSources) findWorkloadAllowedToCreate(
	namespace, description string, resources ...string,
) model.Finding {
	for _, p := range e.set.declaredPods(namespace) {
		if e.set.rbac.allowsAny(p, []string{"create"}, resources...) {
			return uncheckedFinding("%s has the right to make %s", p.owner.objectKey, description)
		}
	}
	return model.Finding{}
}

// declaredPods returns the pods in a namespace whose workloads are in the files.
func (s *Set) declaredPods(namespace string) []*pod {
	return slices.DeleteFunc(slices.Clone(s.podsByNamespace[namespace]), func(p *pod) bool { return p.owner.doc == nil })
}

// longRunningKinds are the kinds of workloads whose pods are usually behind a Service.
var longRunningKinds = []string{"Pod", "Deployment", "StatefulSet", "DaemonSet", "ReplicaSet", "ReplicationController"}

// rejectedWorkload returns the kind and name of a workload in the namespace that the API server would reject, or "".
func (e *UnrenderedSources) rejectedWorkload(namespace string) string {
	for _, p := range e.set.Problems {
		k := objectKey{p.Object.Kind, p.Object.Namespace, p.Object.Name}
		o := e.set.byKey[k]
		if o != nil && o.rejected && k.namespace == namespace && slices.Contains(longRunningKinds, k.kind) {
			return k.String()
		}
	}
	return ""
}

// PodTemplatePositions describes where the pod templates selected by a Service are defined, up to three of them. If the
// Service selects none, it lists the templates that fail to match only because one label is misspelled.
func (s *Set) PodTemplatePositions(namespace, name string) (positions []string) {
	svc := s.lookupService(namespace, name)
	if svc == nil {
		return nil
	}

	pods := s.selectedPods(svc)
	format := "it selects the pods of %s, at %s"
	if len(pods) == 0 {
		format = "compare the labels of %s, at %s"
		pods = slices.DeleteFunc(s.declaredPods(namespace), func(p *pod) bool {
			missing := p.missingLabels(svc.Spec.Selector)
			return len(missing) != 1 || !p.hasMisspelledLabel(missing[0])
		})
	}

	for _, p := range pods {
		position := p.owner.locateField(p.owner.workload.templatePath + "metadata.labels")
		if position.File != "" && len(positions) < 3 {
			positions = append(positions, fmt.Sprintf(format, p.owner.objectKey, position))
			positions = slices.Compact(positions)
		}
	}
	return positions
}

var (
	// roleLabelPattern matches "key=value" for labels that tell a replica's current role, such as role=primary.
	roleLabelPattern = regexp.MustCompile(`(?i)role|lead|master|primary|replica|active|standby|ready|state|=(true|false)$`)
	// relabelPattern matches a script that changes labels.
	relabelPattern = regexp.MustCompile(`/metadata/labels/|kubectl\b.* label `)
)

// podMayLabelItself reports whether a pod may give itself the missing labels at run time, as a database leader does. It
// may change the value of a role, or add any label with a domain prefix.
func (e *UnrenderedSources) podMayLabelItself(p *pod, missing []label) bool {
	for _, l := range missing {
		_, hasKey := p.Labels[l.key]
		mayBeSet := roleLabelPattern.MatchString(l.key+"="+l.value) || (!hasKey && strings.Contains(l.key, "/"))
		if !mayBeSet || strings.HasPrefix(l.key, "app.kubernetes.io/") {
			return false
		}
	}

	mayPatchPods := e.set.rbac.allowsAny(p, []string{"patch", "update"}, "pods")
	return mayPatchPods || slices.ContainsFunc(e.set.podSettings(p), relabelPattern.MatchString)
}

func (p *pod) missingLabels(selector map[string]string) (missing []label) {
	for _, k := range sortedKeys(selector) {
		if v, ok := p.Labels[k]; !ok || v != selector[k] {
			missing = append(missing, label{k, selector[k]})
		}
	}
	return missing
}

func (p *pod) hasMisspelledLabel(l label) bool {
	for k, v := range p.Labels {
		if (k == l.key && isSimilar(v, l.value)) || (v == l.value && isSimilar(k, l.key)) {
			return true
		}
	}
	return false
}

// declaresAllPorts reports whether the pod declares the targetPort of every Service port. It is false for no ports.
func (p *pod) declaresAllPorts(ports []corev1.ServicePort) bool {
	for _, port := range ports {
		isTarget := func(c corev1.ContainerPort) bool {
			return c.Protocol == port.Protocol &&
				(port.TargetPort == intstr.FromString(c.Name) || port.TargetPort == intstr.FromInt32(c.ContainerPort))
		}
		if !slices.ContainsFunc(p.containerPorts(), isTarget) {
			return false
		}
	}
	return len(ports) > 0
}

// operatorMaySetLabel reports whether the operator of custom resource o is likely to put label l on its pods.
func (o *object) operatorMaySetLabel(l label) bool {
	domain, _, _ := strings.Cut(l.key, "/")
	keyMatchesGroup := strings.HasSuffix("."+o.apiGroup(), "."+domain)
	valueMatchesKind := len(l.value) > 2 && strings.Contains(strings.ToLower(o.kind), l.value)
	return keyMatchesGroup || valueMatchesKind || bytes.Contains(o.json, []byte(strconv.Quote(l.value)))
}

// isSimilar reports whether two words differ only in case and in at most two adjacent characters.
func isSimilar(a, b string) bool {
	a, b = strings.ToLower(a), strings.ToLower(b)
	longest := max(len(a), len(b))

	for a != "" && b != "" && a[0] == b[0] {
		a, b = a[1:], b[1:]
	}
	for a != "" && b != "" && a[len(a)-1] == b[len(b)-1] {
		a, b = a[:len(a)-1], b[:len(b)-1]
	}
	// At least one character must be common, so that two short words are not always similar.
	return max(len(a), len(b)) <= min(2, longest-1)
}
