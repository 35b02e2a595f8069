package manifest

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/json"
	"k8s.io/utils/ptr"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"minato/internal/gather/manifest/document"
	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/source/gateway"
	"minato/internal/text/legacyroute"
)

// gatewayKind describes a kind of the Gateway API. All versions are decoded as v1, which has every field of the older
// ones.
type gatewayKind struct {
	builtInKind
	removedVersions []string // versions that only older CRDs serve
}

func newGatewayKind(prototype runtime.Object, removedVersions string) gatewayKind {
	return gatewayKind{
		builtInKind:     builtInKind{apiVersion: model.GatewayGroup + "/v1", prototype: prototype},
		removedVersions: strings.Fields(removedVersions),
	}
}

var gatewayKinds = []gatewayKind{
	newGatewayKind(&gatewayv1.GatewayClass{}, "v1alpha2"),
	newGatewayKind(&gatewayv1.Gateway{}, "v1alpha2"),
	newGatewayKind(&gatewayv1.ListenerSet{}, ""),
	newGatewayKind(&gatewayv1.HTTPRoute{}, "v1alpha2"),
	newGatewayKind(&gatewayv1.GRPCRoute{}, "v1alpha2"),
	newGatewayKind(&gatewayv1.TLSRoute{}, ""),
	newGatewayKind(&gatewayv1.TCPRoute{}, ""),
	newGatewayKind(&gatewayv1.UDPRoute{}, ""),
	newGatewayKind(&gatewayv1.ReferenceGrant{}, "v1alpha2"),
	newGatewayKind(&gatewayv1.BackendTLSPolicy{}, ""),
}

// readGatewayAPI decodes and stores an object of the Gateway API group. A misspelled kind is rejected, and an unknown
// kind is treated as a custom resource.
func (s *Set) readGatewayAPI(o *object) {
	i := slices.IndexFunc(gatewayKinds, func(k gatewayKind) bool { return k.kind() == o.kind })
	if i < 0 {
		i = slices.IndexFunc(gatewayKinds, func(k gatewayKind) bool { return isSimilar(k.kind(), o.kind) })
	}
	if i < 0 { // a newer Gateway API release may define the kind
		s.readCustomResource(o)
		return
	}

	k := gatewayKinds[i]
	version := strings.TrimPrefix(o.apiVersion, model.GatewayGroup+"/")
	if slices.Contains(k.removedVersions, version) {
		s.reportWarning(o, "apiVersion",
			fmt.Sprintf("the current CRDs of the Gateway API do not serve %s as %s; use v1", o.kind, version))
	}

	// decodeBuiltIn accepts only k.apiVersion. Let it accept the object's version too, if that is a known version of the
	// kind.
	servesVersion := func(served gateway.Kind) bool {
		return served.Name == k.kind() && slices.Contains(served.Versions, version)
	}
	if slices.ContainsFunc(gateway.Kinds(), servesVersion) || slices.Contains(k.removedVersions, version) {
		k.apiVersion = o.apiVersion
	}

	o.json = translateLegacyRoute(o.json)
	s.decodeBuiltIn(o, k.builtInKind)
	s.addObject(o)
}

// translateLegacyRoute renames the fields of Gateway API 1.6 in a route, because the types of 1.7 would call them
// unknown. It returns any other object unchanged.
func translateLegacyRoute(text []byte) []byte {
	var fields legacyroute.Object
	if !bytes.Contains(text, []byte(`"sessionPersistence"`)) || json.Unmarshal(text, &fields) != nil {
		return text
	}

	if spec, ok := fields["spec"].(legacyroute.Object); ok {
		fields["spec"] = legacyroute.Translate(spec)
	}
	translated, _ := json.Marshal(fields) // cannot fail: the value was decoded from JSON
	return translated
}

// addGatewayAPI adds a Gateway API object to Objects in unstructured form, without its status. For a route, it also
// records the backend Services.
func (s *Set) addGatewayAPI(o *object) error {
	var fields map[string]any
	text, err := json.Marshal(o.typed) // convert through JSON, because runtime's converter would produce unsigned integers
	if err == nil {
		err = json.Unmarshal(text, &fields)
	}
	if err != nil {
		return fmt.Errorf("convert %s: %w", o.objectKey, err)
	}

	delete(fields, "status")
	u := &unstructured.Unstructured{Object: fields}
	u.SetAPIVersion(o.apiVersion)
	u.SetKind(o.kind)
	s.Objects = append(s.Objects, u)

	for _, rule := range document.DecodeLenient[commonRoute](o.json).Spec.Rules {
		for _, b := range rule.BackendRefs {
			if ptr.Deref(b.Kind, "Service") == "Service" {
				s.Routes.byService[objectKey{"Service", refNamespace(b.Namespace, o), string(b.Name)}] = o.objectKey
			}
		}
	}
	return nil
}

// AddInternalProxyServices adds the Services that minato would create for internal Gateways, because clients connect to
// them by name. planned must be the snapshot built from Objects. It reports whether it added a Service.
func (s *Set) AddInternalProxyServices(planned *model.Snapshot) (added bool) {
	for gatewayName, gw := range planned.GatewayAPI.Gateways.All() {
		name := model.GatewayService(gatewayName)
		if !gw.IsInternal() || len(gw.Ports) == 0 || planned.Service(name) != nil {
			continue
		}

		owner := metav1.OwnerReference{Kind: model.KindGateway, Name: gatewayName.Name, UID: "made-up", Controller: new(true)}
		svc := &corev1.Service{ObjectMeta: metav1.ObjectMeta{
			Namespace:       name.Namespace,
			Name:            name.Name,
			OwnerReferences: []metav1.OwnerReference{owner},
		}}

		for _, port := range gw.Ports {
			for _, p := range port.WithHTTP3Port() {
				svc.Spec.Ports = append(svc.Spec.Ports, corev1.ServicePort{
					Name:     p.Name(),
					Port:     int32(p.Number),
					Protocol: corev1.Protocol(strings.ToUpper(p.Protocol.String())),
				})
			}
		}

		setDefaults(svc)
		s.allocator.allocate(svc)
		s.Objects = append(s.Objects, svc)
		added = true
	}
	return added
}

// reportAttachedPolicy warns about a third-party policy that targets a Gateway or a route. minato does not apply such a
// policy, although it may require authentication. If minato recognizes it as an access policy or as a limit, the
// policy is also added to s.Objects, so that its target fails closed or reports it.
func (s *Set) reportAttachedPolicy(o *object) {
	// effect ends the warning. It says what happens to the policy's target when minato serves the Gateway.
	effect := "whatever it protects is open"
	u := new(unstructured.Unstructured)
	if gateway.IsSupportedKind(o.apiVersion, o.kind) && u.UnmarshalJSON(o.json) == nil {
		u.SetNamespace(cmp.Or(o.namespace, s.defaultNamespace))
		effect = "it has no effect"
		if policy, err := source.ConvertGatewayObject(u); err == nil && policy.RestrictsAccess() {
			effect = "whatever it protects is closed, or open with the annotation " + model.ServeUnprotectedAnnotation
			s.Objects = append(s.Objects, u)
		} else if err == nil && policy.OnlyLimits() {
			effect = "its limits have no effect"
			s.Objects = append(s.Objects, u)
		}
	}

	type target struct {
		Group string `json:"group"`
		Kind  string `json:"kind"`
		Name  string `json:"name"`
	}

	spec := document.DecodeLenient[struct {
		Spec struct {
			TargetRef  target   `json:"targetRef"`
			TargetRefs []target `json:"targetRefs"`
		} `json:"spec"`
	}](o.json).Spec

	var names []string
	for _, t := range append(spec.TargetRefs, spec.TargetRef) {
		if t.Group == model.GatewayGroup {
			names = append(names, t.Kind+" "+t.Name)
		}
	}

	if len(names) > 0 {
		s.reportWarning(o, "", fmt.Sprintf("minato does not apply this policy to %s, so on a Gateway of minato, %s",
			strings.Join(names, " and "), effect))
	}
}

// commonRoute holds the fields that all Gateway API route kinds share.
type commonRoute struct {
	Spec struct {
		ParentRefs []gatewayv1.ParentReference `json:"parentRefs"`
		Hostnames  []string                    `json:"hostnames"`
		Rules      []struct {
			BackendRefs []gatewayv1.BackendRef `json:"backendRefs"`
		} `json:"rules"`
	} `json:"spec"`
}

// listenerOwner holds the fields that Gateway and ListenerSet share.
type listenerOwner struct {
	Spec struct {
		Listeners []gatewayv1.Listener `json:"listeners"`
	} `json:"spec"`
}

// refNamespace returns the namespace of a reference, which defaults to the namespace of the referring object.
func refNamespace(namespace *gatewayv1.Namespace, referrer *object) string {
	return cmp.Or(string(ptr.Deref(namespace, "")), referrer.namespace)
}

// MayExistReason explains why a Namespace or Gateway API object may exist although it is not in the files. It returns
// "" if the object is in the files and valid, or if its absence looks like a mistake. For a ReferenceGrant, ref has no
// name.
func (e *UnrenderedSources) MayExistReason(ref model.ObjectRef) string {
	key := objectKey{ref.Kind, ref.Namespace, ref.Name}
	if o := e.set.byKey[key]; o != nil && (o.doc != nil || o.fromOtherRoot) {
		if o.rejected {
			return "it has an error"
		}
		if o.kind == "ConfigMap" && len(o.variables) > 0 {
			return dependsOnReason(o.variables[0].variable)
		}
		return ""
	}
	if reason, ok := e.mayExistReasons[ref]; ok {
		return reason
	}

	// Prefer a specific reason, such as an unrendered release that matches the name. Otherwise assume that the object is
	// deployed separately, unless the reference looks like a mistake.
	reason := e.findSourceMatchingName(key).Text
	if !e.isLikelyWrongReference(ref) {
		reason = cmp.Or(reason, "it is not in the files")
	}

	e.mayExistReasons[ref] = reason
	return reason
}

// isLikelyWrongReference reports whether the other objects in the files suggest that a reference to a missing object is
// a mistake, for example because an object has a similar name, or the same name in another namespace.
func (e *UnrenderedSources) isLikelyWrongReference(ref model.ObjectRef) bool {
	mayBeCreated := e.findSourceForNamespace(ref.Namespace).Text != ""
	for key, o := range e.set.byKey {
		isSynthetic := o.doc == nil && !o.fromOtherRoot
		if isSynthetic || ref.Kind == "Namespace" {
			continue
		}

		sameNamespace := key.namespace == ref.Namespace
		switch {
		case ref.Kind == model.KindReferenceGrant:
			// A ReferenceGrant is usually deployed with the other objects of its namespace. If the files have those objects but
			// no grant, the grant was probably forgotten.
			if sameNamespace && !o.fromOtherRoot {
				return true
			}
		case key.kind != ref.Kind:
			continue
		case sameNamespace:
			// If a root defines a Gateway in this namespace, it probably defines all Gateways there that its routes use.
			definesGateways := ref.Kind == model.KindGateway && !o.fromOtherRoot && e.set.Root != ""
			// kustomize adds a hash to the name of a generated ConfigMap, but not to the references of the Gateway API.
			hasSuffix := ref.Kind == "ConfigMap" && strings.HasPrefix(key.name, ref.Name+"-")
			if isSimilar(key.name, ref.Name) || hasSuffix || (definesGateways && !mayBeCreated) {
				return true
			}
		case key.name == ref.Name: // the same name in another namespace
			if !mayBeCreated && e.isWrongNamespace(o, ref.Namespace) {
				return true
			}
		}
	}
	return false
}

// recordSecret records o if it is a Secret, or a Certificate for which cert-manager would create a Secret.
func (s *Set) recordSecret(o *object) {
	type certificate struct {
		Spec struct {
			SecretName string `json:"secretName"`
		} `json:"spec"`
	}

	if o.apiVersion == "v1" && o.kind == "Secret" {
		s.certificatesBySecret[objectKey{o.kind, o.namespace, o.name}] = nil
		s.declaredSecrets = append(s.declaredSecrets, o)
	} else if o.apiGroup() == "cert-manager.io" && o.kind == "Certificate" {
		s.certificatesBySecret[objectKey{"Secret", o.namespace,
			document.DecodeLenient[certificate](o.json).Spec.SecretName}] = o
	}
}

// MissingSecrets returns, for each listener, descriptions of the certificate Secrets that are not in the files.
func (s *Set) MissingSecrets() map[model.ListenerRef][]string {
	missing := map[model.ListenerRef][]string{}
	for _, o := range s.objects {
		if o.apiGroup() != model.GatewayGroup {
			continue
		}

		owner := model.ObjectRef{Kind: o.kind, ObjectName: model.ObjectName{Namespace: o.namespace, Name: o.name}}
		for _, l := range document.DecodeLenient[listenerOwner](o.json).Spec.Listeners {
			for _, c := range ptr.Deref(l.TLS, gatewayv1.ListenerTLSConfig{}).CertificateRefs {
				ref := model.ListenerRef{Owner: owner, Name: string(l.Name)}
				secret := objectKey{"Secret", refNamespace(c.Namespace, o), string(c.Name)}
				certificate, known := s.certificatesBySecret[secret]
				isDeclared := known && certificate == nil
				if ptr.Deref(c.Kind, "Secret") != "Secret" || isDeclared {
					continue
				}

				switch {
				case known: // a Certificate in the files creates the Secret
					missing[ref] = append(missing[ref],
						fmt.Sprintf("%s, which cert-manager would make for %s", secret, certificate.objectKey))
				case issuesCertificates(o.meta) && l.Hostname != nil && secret.namespace == o.namespace:
					missing[ref] = append(missing[ref], fmt.Sprintf("%s, which cert-manager would make for %s", secret, o.objectKey))
				default:
					missing[ref] = append(missing[ref], fmt.Sprintf("%s, which %s needs: it is not in the files", secret, ref))
				}
			}
		}
	}
	return missing
}

func issuesCertificates(m metav1.ObjectMeta) bool {
	return m.Annotations["cert-manager.io/issuer"]+m.Annotations["cert-manager.io/cluster-issuer"] != ""
}
