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

// settingSuffixes end the kinds of common custom resources that only configure something, and make no pods or Services.
var settingSuffixes = []string{
	"Monitor", "Monitoring", "Scrape", "Probe", "Rule", "Rules", "Dashboard", "Certificate", "Issuer", "Secret", "Store",
	"Policy", "Route", "RouteTCP", "RouteUDP", "Middleware", "Option", "Class", "Config", "Constraints", "Grant",
	"VirtualService", "Authentication", "Autoscaler", "ScaledObject", "Backup", "AddressPool", "Advertisement",
	"Repository", "ReplicationSource", "ReplicationDestination", "Alert", "Provider", "Endpoint",
}

// readCustom reads a custom resource. One with a selector and a pod template is a workload like a Deployment. An
// operator may make any pods and Services for the others.
func (s *Set) readCustom(o *object) {
	if in, ok := source.LookupInput(schema.FromAPIVersionAndKind(o.apiVersion, o.kind)); ok && !in.IsGatewayAPI() {
		s.readInput(o, in)
		return
	}

	o.workload = workloadOf(o)
	if o.workload != nil {
		// It must not take the place of a built-in object, as Knative's Service would.
		if !slices.ContainsFunc(builtIns, func(b builtIn) bool { return b.apiVersion == "v1" && b.kind() == o.kind }) &&
			o.kind != model.KindGateway {
			s.add(o)
		}
		if o.workload.spec.Selector != nil {
			return
		}
	}

	s.unread = append(s.unread, o)
	s.reportPolicy(o)
	s.UnknownKinds = append(s.UnknownKinds, o.kind+"."+o.group())
	isSetting := slices.ContainsFunc(settingSuffixes, func(end string) bool { return strings.HasSuffix(o.kind, end) })
	if !isSetting && o.name != "" { // without a name, it is the configuration file of a tool
		s.custom[o.namespace] = append(s.custom[o.namespace], o)
	}
}

// readInput reads a custom resource that snapshots are made of. A field that does not fit is only a warning, because
// the cluster may have another definition.
func (s *Set) readInput(o *object, in source.Input) {
	u := &unstructured.Unstructured{Object: document.DecodeLenient[map[string]any](o.json)}
	u.SetAPIVersion(o.apiVersion)
	u.SetKind(o.kind)
	u.SetNamespace(o.namespace)
	u.SetName(o.name)
	if err := in.Convert(u).Err(); err != nil {
		s.report(o, "", strings.ReplaceAll(err.Error(), "\n", "; "), true)
	}
	o.typed = u
	s.add(o)
}

// service returns a valid Service of the files, or nil.
func (s *Set) service(namespace, name string) *corev1.Service {
	if o := s.byKey[key{"Service", namespace, name}]; o != nil && !o.rejected && o.doc != nil {
		return o.typed.(*corev1.Service)
	}
	return nil
}

// ExplainMissingPods says why the backends of a Service may exist although the files do not make them. It is zero if
// the files make them, or if their absence looks like a mistake.
func (e *UnrenderedSources) ExplainMissingPods(namespace, name string) model.Finding {
	svc := e.own.service(namespace, name)
	if svc == nil {
		return model.Finding{}
	}

	switch selected := e.own.selected(svc); {
	case svc.Spec.Type == corev1.ServiceTypeExternalName:
		return model.Finding{}
	case len(svc.Spec.Selector) == 0:
		return e.endpoints(svc)
	case len(selected) == 1 && selected[0].owner.doc == nil:
		return mayExist("it selects the cluster's DNS, which is not in the files")
	case len(selected) > 0:
		return model.Finding{}
	}

	if why := cmp.Or(e.own.Placeholders.mayBeSelected(svc), e.podsOf(svc)); why.Text != "" {
		return why
	}
	if others := e.own.matching(svc.Spec.Selector); len(others) > 0 { // the namespace is likely to be wrong
		return cmp.Or(e.named(namespace, slices.Collect(maps.Values(svc.Spec.Selector))...),
			e.unplaced(namespace, others[0].Namespace))
	}
	if rejected := e.rejectedWorkload(namespace); rejected != "" {
		return mayExist("%s has an error, and may make its pods", rejected).Fixf("correct that error")
	}

	var near []label // the labels that alone keep a likely pod from being selected
	for _, p := range e.own.ownPods(namespace) {
		missing := p.missing(svc.Spec.Selector)
		if len(missing) == 1 && p.hasMisspelled(missing[0]) {
			return model.Finding{}
		}
		if len(missing) < len(svc.Spec.Selector) && e.mayLabel(p, missing) {
			return mayExist("%s may change the labels of pods, and may add %s while it runs", p.owner.key, missing[0].key)
		}
		if len(missing) == 1 && p.declares(svc.Spec.Ports) && !p.served {
			return model.Finding{} // it waits for just such a Service
		}
		if len(missing) == 1 && (len(svc.Spec.Selector) > 1 || p.declares(svc.Spec.Ports)) {
			near = append(near, missing[0])
		}
	}

	if c := likeliest(e.own.custom[namespace], svc.Spec.Selector, near); c != nil {
		return mayExist("an operator may make its pods for %s", c.key)
	}

	var values []string
	for _, l := range near {
		values = append(values, l.value)
	}

	switch {
	case len(near) > 0:
		return e.named(namespace, values...)
	case e.in(namespace).Text != "":
		return cmp.Or(e.named(namespace, name), e.in(namespace))
	case namespace == metav1.NamespaceSystem:
		return mayExist("its pods may be those of the cluster itself")
	case len(e.own.ownPods(namespace))+len(e.own.custom[namespace]) == 0:
		return mayExist("the files have no pods in namespace %s", namespace)
	}
	return e.creator(namespace, "its pods", "pods", "deployments", "statefulsets", "daemonsets")
}

// likeliest returns the custom resource that mentions the most labels of a selector, or nil. If there are near labels,
// it must mention one of them.
func likeliest(custom []*object, selector map[string]string, near []label) (best *object) {
	most := 0
	for _, c := range custom {
		mentioned := 0
		for k, v := range selector {
			if c.mentions(label{k, v}) {
				mentioned++
			}
		}
		if mentioned > most && (len(near) == 0 || slices.ContainsFunc(near, c.mentions)) {
			best = c
			most = mentioned
		}
	}
	return best
}

// ExplainMissingService says why a Service may exist although it is not in the files. It is zero if it is in the files,
// or if its absence looks like a mistake.
func (e *UnrenderedSources) ExplainMissingService(namespace, name string) model.Finding {
	return e.object(key{"Service", namespace, name}, cmp.Or(e.operator(namespace, name), e.in(namespace),
		e.permitted(namespace, "it", "services")))
}

// object is Service for any kind. made is the reason that holds unless the name looks like a mistake.
func (e *UnrenderedSources) object(missing key, made model.Finding) model.Finding {
	if o := e.own.byKey[missing]; o != nil && o.rejected {
		return mayExist("it has an error").Fixf("correct that error")
	} else if o != nil && (o.doc != nil || o.typed != nil) {
		return model.Finding{}
	}

	if why := e.makes(missing); why.Text != "" {
		return why
	}

	others := false
	alike := false
	misplaced := ""
	for _, o := range e.near(missing) {
		alike = alike || ((o.doc != nil || o.borrowed) && o.namespace == missing.namespace && similar(o.name, missing.name))
		if o.doc == nil {
			continue
		}
		if o.name == missing.name && (misplaced == "" || o.namespace < misplaced) {
			misplaced = o.namespace
		}
		others = others || o.namespace == missing.namespace
	}

	switch {
	case alike && misplaced != "":
		return e.unplaced(missing.namespace, misplaced)
	case alike:
		return model.Finding{}
	case misplaced != "":
		return cmp.Or(e.operator(missing.namespace, missing.name), e.in(missing.namespace),
			e.unplaced(missing.namespace, misplaced))
	}

	made = cmp.Or(e.like(missing.namespace, missing.name), made)
	if !others && made.Text == "" {
		return mayExist("the files have no %ss in namespace %s", missing.kind, missing.namespace)
	}
	return made
}

// near returns the objects of a kind that have the same namespace or the same name.
func (e *UnrenderedSources) near(k key) []*object {
	if e.partial == nil {
		e.partial = map[key][]*object{}
		for _, o := range e.own.objects {
			for _, part := range []key{{kind: o.kind, namespace: o.namespace}, {kind: o.kind, name: o.name}} {
				e.partial[part] = append(e.partial[part], o)
			}
		}
	}
	return slices.Concat(e.partial[key{kind: k.kind, namespace: k.namespace}], e.partial[key{kind: k.kind, name: k.name}])
}

// operator names a custom resource whose Services may have a name. Operators build those from the resource's name, its
// kind or its product, unless the resource has the name in a field.
func (e *UnrenderedSources) operator(namespace, name string) model.Finding {
	var found *object
	for _, c := range e.own.custom[namespace] {
		product := strings.ToLower(c.kind) + " " + c.group()
		if hasWords(name, c.name) {
			found = c
			break
		} else if found == nil && (c.mentions(label{value: name}) || slices.ContainsFunc(strings.Split(name, "-"),
			func(word string) bool {
				return len(word) > 3 && (strings.Contains(product, word) || hasWords(c.name, word))
			})) {
			found = c
		}
	}

	if found == nil {
		return model.Finding{}
	}
	return mayExist("an operator may make it for %s", found.key)
}

func (e *UnrenderedSources) endpoints(svc *corev1.Service) model.Finding {
	var empty model.Finding
	for _, o := range e.own.objects {
		if o.namespace != svc.Namespace || ((o.kind != "Endpoints" || o.name != svc.Name) &&
			(o.kind != "EndpointSlice" || o.meta.Labels["kubernetes.io/service-name"] != svc.Name)) {
			continue
		}
		written := document.DecodeLenient[struct {
			Endpoints []json.RawMessage `json:"endpoints"`
			Subsets   []json.RawMessage `json:"subsets"`
		}](o.json)
		if len(written.Endpoints) > 0 || len(written.Subsets) > 0 {
			return model.Finding{}
		}
		empty = mayExist("%s is empty, and a controller may fill it", o.key)
	}

	if empty.Text != "" {
		return empty
	}

	for _, d := range e.root.ExcludedEndpoints {
		if m := d.Header().Metadata; cmp.Or(m.Labels["kubernetes.io/service-name"], m.Name) == svc.Name {
			return mayExist("Argo CD deploys its endpoints only with other settings than the default ones")
		}
	}
	return e.creator(svc.Namespace, "its endpoints", "endpoints", "endpointslices")
}

// creator names a custom resource or a workload of a namespace that may create one of the resources.
func (e *UnrenderedSources) creator(namespace, what string, resources ...string) model.Finding {
	if why := e.in(namespace); why.Text != "" {
		return why
	}
	if custom := e.own.custom[namespace]; len(custom) > 0 {
		return mayExist("an operator may make %s for %s", what, custom[0].key)
	}
	return e.permitted(namespace, what, resources...)
}

// permitted names a workload of a namespace whose role lets it create one of the resources.
func (e *UnrenderedSources) permitted(namespace, what string, resources ...string) model.Finding {
	for _, p := range e.own.ownPods(namespace) {
		if e.own.rights.allow(p, []string{"create"}, resources...) {
			return mayExist("%s has the right to make %s", p.owner.key, what)
		}
	}
	return model.Finding{}
}

// ownPods returns the pods of a namespace that are not made up.
func (s *Set) ownPods(namespace string) []*pod {
	return slices.DeleteFunc(slices.Clone(s.pods[namespace]), func(p *pod) bool { return p.owner.doc == nil })
}

// rejectedWorkload names a workload of a namespace that makes no pods because of its error.
func (e *UnrenderedSources) rejectedWorkload(namespace string) string {
	kinds := []string{"Pod", "Deployment", "StatefulSet", "DaemonSet", "ReplicaSet", "ReplicationController"}
	for _, p := range e.own.Problems {
		k := key{p.Object.Kind, p.Object.Namespace, p.Object.Name}
		if o := e.own.byKey[k]; o != nil && o.rejected && k.namespace == namespace && slices.Contains(kinds, k.kind) {
			return k.String()
		}
	}
	return ""
}

// PodTemplatePositions says where the pod templates are that a Service selects. If there is none, it names those that
// differ only in the spelling of one label.
func (s *Set) PodTemplatePositions(namespace, name string) (all []string) {
	svc := s.service(namespace, name)
	if svc == nil {
		return nil
	}

	pods := s.selected(svc)
	format := "it selects the pods of %s, at %s"
	if len(pods) == 0 {
		format = "compare the labels of %s, at %s"
		pods = slices.DeleteFunc(s.ownPods(namespace), func(p *pod) bool {
			missing := p.missing(svc.Spec.Selector)
			return len(missing) != 1 || !p.hasMisspelled(missing[0])
		})
	}

	for _, p := range pods {
		if at := p.owner.position(p.owner.workload.path + "metadata.labels"); at.File != "" && len(all) < 3 {
			all = slices.Compact(append(all, fmt.Sprintf(format, p.owner.key, at)))
		}
	}
	return all
}

// stateLabel matches the labels that programs set while they run: roles, switches, and keys in their own domain.
var stateLabel = regexp.MustCompile(`(?i)role|lead|master|primary|replica|active|standby|ready|state|=(true|false)$|/`)

// mayLabel reports whether a pod may give itself labels, as the leader of a database does.
func (e *UnrenderedSources) mayLabel(p *pod, missing []label) bool {
	return !slices.ContainsFunc(missing, func(l label) bool {
		_, has := p.Labels[l.key]
		return has || !stateLabel.MatchString(l.key+"="+l.value) || strings.HasPrefix(l.key, "app.kubernetes.io/")
	}) && e.own.rights.allow(p, []string{"patch", "update"}, "pods")
}

// missing returns the labels of a selector that the pod lacks.
func (p *pod) missing(selector map[string]string) (all []label) {
	for _, k := range sortedKeys(selector) {
		if v, ok := p.Labels[k]; !ok || v != selector[k] {
			all = append(all, label{k, selector[k]})
		}
	}
	return all
}

func (p *pod) hasMisspelled(l label) bool {
	for k, v := range p.Labels {
		if (k == l.key && similar(v, l.value)) || (v == l.value && similar(k, l.key)) {
			return true
		}
	}
	return false
}

// declares reports whether the pod has all target ports.
func (p *pod) declares(ports []corev1.ServicePort) bool {
	return len(ports) > 0 && !slices.ContainsFunc(ports, func(port corev1.ServicePort) bool {
		return !slices.ContainsFunc(p.ports(), func(own corev1.ContainerPort) bool {
			return own.Protocol == port.Protocol &&
				(port.TargetPort == intstr.FromString(own.Name) || port.TargetPort == intstr.FromInt32(own.ContainerPort))
		})
	})
}

// mentions reports whether an operator is likely to give a label to the pods of a custom resource.
func (o *object) mentions(l label) bool {
	domain, _, _ := strings.Cut(l.key, "/")
	return strings.HasSuffix("."+o.group(), "."+domain) || (len(l.value) > 2 &&
		strings.Contains(strings.ToLower(o.kind), l.value)) || bytes.Contains(o.json, []byte(strconv.Quote(l.value)))
}

// similar reports whether two words differ only by case, or by at most two neighbouring characters.
func similar(a, b string) bool {
	a, b = strings.ToLower(a), strings.ToLower(b)
	longest := max(len(a), len(b))
	for a != "" && b != "" && a[0] == b[0] {
		a, b = a[1:], b[1:]
	}
	for a != "" && b != "" && a[len(a)-1] == b[len(b)-1] {
		a, b = a[:len(a)-1], b[:len(b)-1]
	}
	return max(len(a), len(b)) <= min(2, longest-1)
}
