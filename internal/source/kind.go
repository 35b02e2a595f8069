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

// Object is an API object: of its Go type if its kind is built in, and else an *unstructured.Unstructured.
type Object interface {
	runtime.Object
	metav1.Object
}

// Kind is a kind of API objects. No two that minato reads have the same name.
type Kind struct {
	Group, Name, Resource string
	Versions              []string // the best one first

	prototype Object // nil for a custom resource
}

// The built-in kinds. Package kube has a typed client for each, so that they arrive as protobuf.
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
	return Kind{group, kindName(prototype), resource, []string{"v1"}, prototype}
}

// kindName returns the kind of an object. Typed clients leave that field empty, but the Go type has the same name.
func kindName(o metav1.Object) string {
	if u, ok := o.(*unstructured.Unstructured); ok {
		return u.GetKind()
	}
	return reflect.Indirect(reflect.ValueOf(o)).Type().Name()
}

// IsOneOf reports whether k is one of some kinds.
func (k Kind) IsOneOf(kinds ...Kind) bool {
	return slices.ContainsFunc(kinds, func(other Kind) bool { return other.Name == k.Name })
}

// IsCustomResource reports whether the kind needs a CustomResourceDefinition, so that a cluster may lack it.
func (k Kind) IsCustomResource() bool { return k.prototype == nil }

// IsNamespaced reports whether the objects are in namespaces.
func (k Kind) IsNamespaced() bool {
	return !k.IsOneOf(NodeKind, NamespaceKind, IngressClassKind, ServiceCIDRKind) && k.Name != model.KindGatewayClass
}

// IsGatewayAPI reports whether the kind belongs to the Gateway API, or is a policy that attaches to its objects.
func (k Kind) IsGatewayAPI() bool {
	return slices.ContainsFunc(gateway.AllKinds(), func(g gateway.Kind) bool { return g.Name == k.Name })
}

// GroupVersionResource returns the resource of the kind in one version.
func (k Kind) GroupVersionResource(version string) schema.GroupVersionResource {
	return schema.GroupVersionResource{Group: k.Group, Version: version, Resource: k.Resource}
}

// NewObject returns an empty object.
func (k Kind) NewObject() Object {
	if k.IsCustomResource() {
		return &unstructured.Unstructured{}
	}
	return k.prototype.DeepCopyObject().(Object)
}
