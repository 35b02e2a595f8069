//lint:file-ignore SA1019 many roles allow Endpoints, but not EndpointSlices

package source

import (
	"reflect"
	"slices"

	admissionv1 "k8s.io/api/admissionregistration/v1"
	appsv1 "k8s.io/api/apps/v1"
	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"minato/internal/model"
	"minato/internal/source/gateway"
)

// Object is a Kubernetes API object. Built-in kinds use their Go types, and custom resources use
// *unstructured.Unstructured.
type Object interface {
	runtime.Object
	metav1.Object
}

// Kind describes a kind of API object. The name is unique among the kinds that minato reads.
type Kind struct {
	Group, Name, Resource string
	Versions              []string // in order of preference

	prototype Object // an empty object of the Go type; nil for a custom resource
}

// The built-in kinds. Package kube has a typed client for each of them, so that they are transferred as protobuf.
var (
	ServiceKind       = builtInKind(corev1.GroupName, "services", &corev1.Service{})
	EndpointsKind     = builtInKind(corev1.GroupName, "endpoints", &corev1.Endpoints{})
	NodeKind          = builtInKind(corev1.GroupName, "nodes", &corev1.Node{})
	NamespaceKind     = builtInKind(corev1.GroupName, "namespaces", &corev1.Namespace{})
	PodKind           = builtInKind(corev1.GroupName, "pods", &corev1.Pod{})
	ConfigMapKind     = builtInKind(corev1.GroupName, "configmaps", &corev1.ConfigMap{})
	SecretKind        = builtInKind(corev1.GroupName, "secrets", &corev1.Secret{})
	EndpointSliceKind = builtInKind(discoveryv1.GroupName, "endpointslices", &discoveryv1.EndpointSlice{})
	IngressKind       = builtInKind(networkingv1.GroupName, "ingresses", &networkingv1.Ingress{})
	IngressClassKind  = builtInKind(networkingv1.GroupName, "ingressclasses", &networkingv1.IngressClass{})
	NetworkPolicyKind = builtInKind(networkingv1.GroupName, "networkpolicies", &networkingv1.NetworkPolicy{})
	ServiceCIDRKind   = builtInKind(networkingv1.GroupName, "servicecidrs", &networkingv1.ServiceCIDR{})
	DeploymentKind    = builtInKind(appsv1.GroupName, "deployments", &appsv1.Deployment{})
	DaemonSetKind     = builtInKind(appsv1.GroupName, "daemonsets", &appsv1.DaemonSet{})
	StatefulSetKind   = builtInKind(appsv1.GroupName, "statefulsets", &appsv1.StatefulSet{})
	JobKind           = builtInKind(batchv1.GroupName, "jobs", &batchv1.Job{})
	CronJobKind       = builtInKind(batchv1.GroupName, "cronjobs", &batchv1.CronJob{})

	ValidatingWebhookKind = builtInKind(admissionv1.GroupName, "validatingwebhookconfigurations",
		&admissionv1.ValidatingWebhookConfiguration{})
	MutatingWebhookKind = builtInKind(admissionv1.GroupName, "mutatingwebhookconfigurations",
		&admissionv1.MutatingWebhookConfiguration{})
)

func builtInKind(group, resource string, prototype Object) Kind {
	return Kind{
		Group:     group,
		Name:      kindName(prototype),
		Resource:  resource,
		Versions:  []string{"v1"},
		prototype: prototype,
	}
}

// kindName returns the kind of an object. Typed clients leave TypeMeta empty, so it uses the name of the Go type for
// them.
func kindName(o metav1.Object) string {
	if u, ok := o.(*unstructured.Unstructured); ok {
		return u.GetKind()
	}
	return reflect.Indirect(reflect.ValueOf(o)).Type().Name()
}

// IsOneOf reports whether k is among kinds.
func (k Kind) IsOneOf(kinds ...Kind) bool {
	return slices.ContainsFunc(kinds, func(other Kind) bool { return other.Name == k.Name })
}

// IsCustomResource reports whether the kind is defined by a CRD, which a cluster may not have installed.
func (k Kind) IsCustomResource() bool { return k.prototype == nil }

// IsNamespaced reports whether objects of this kind belong to a namespace.
func (k Kind) IsNamespaced() bool {
	return !k.IsOneOf(NodeKind, NamespaceKind, IngressClassKind, ServiceCIDRKind) && k.Name != model.KindGatewayClass
}

// IsGatewayAPI reports whether the kind belongs to the Gateway API, or is a policy that attaches to its objects.
func (k Kind) IsGatewayAPI() bool {
	return slices.ContainsFunc(gateway.AllKinds(), func(g gateway.Kind) bool { return g.Name == k.Name })
}

// GroupVersionResource returns the API resource that serves the kind in the given version.
func (k Kind) GroupVersionResource(version string) schema.GroupVersionResource {
	return schema.GroupVersionResource{Group: k.Group, Version: version, Resource: k.Resource}
}

// NewObject returns a new, empty object of this kind.
func (k Kind) NewObject() Object {
	if k.IsCustomResource() {
		return &unstructured.Unstructured{}
	}
	return k.prototype.DeepCopyObject().(Object)
}
