//lint:file-ignore SA1019 many roles allow Endpoints, but not EndpointSlices

package kube

import (
	"context"
	"strings"

	admissionv1 "k8s.io/api/admissionregistration/v1"
	appsv1 "k8s.io/api/apps/v1"
	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	networkingv1 "k8s.io/api/networking/v1"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/kubernetes"

	"minato/internal/source"
)

// pageSize is the number of objects per list request. It bounds the memory for one response, in the API server too.
const pageSize = 2000

// ResourceClient lists and watches the objects that match one query, independently of their Go type.
type ResourceClient struct {
	query source.Query
	get   func(context.Context, string) (source.Object, error)
	list  func(context.Context, metav1.ListOptions) (runtime.Object, error)
	watch func(context.Context, metav1.ListOptions) (watch.Interface, error)
}

// NewResourceClient returns a client for the preferred version of a kind. It uses a typed client for a built-in kind,
// and the dynamic client otherwise.
func NewResourceClient(c kubernetes.Interface, k source.Kind, q source.Query) ResourceClient {
	switch k.NewObject().(type) {
	case *corev1.Service:
		return wrapTypedClient(c.CoreV1().Services(q.Namespace), q)
	case *corev1.Endpoints:
		return wrapTypedClient(c.CoreV1().Endpoints(q.Namespace), q)
	case *corev1.Node:
		return wrapTypedClient(c.CoreV1().Nodes(), q)
	case *corev1.Namespace:
		return wrapTypedClient(c.CoreV1().Namespaces(), q)
	case *corev1.Pod:
		return wrapTypedClient(c.CoreV1().Pods(q.Namespace), q)
	case *corev1.ConfigMap:
		return wrapTypedClient(c.CoreV1().ConfigMaps(q.Namespace), q)
	case *corev1.Secret:
		return wrapTypedClient(c.CoreV1().Secrets(q.Namespace), q)
	case *discoveryv1.EndpointSlice:
		return wrapTypedClient(c.DiscoveryV1().EndpointSlices(q.Namespace), q)
	case *networkingv1.Ingress:
		return wrapTypedClient(c.NetworkingV1().Ingresses(q.Namespace), q)
	case *networkingv1.IngressClass:
		return wrapTypedClient(c.NetworkingV1().IngressClasses(), q)
	case *networkingv1.NetworkPolicy:
		return wrapTypedClient(c.NetworkingV1().NetworkPolicies(q.Namespace), q)
	case *networkingv1.ServiceCIDR:
		return wrapTypedClient(c.NetworkingV1().ServiceCIDRs(), q)
	case *admissionv1.ValidatingWebhookConfiguration:
		return wrapTypedClient(c.AdmissionregistrationV1().ValidatingWebhookConfigurations(), q)
	case *admissionv1.MutatingWebhookConfiguration:
		return wrapTypedClient(c.AdmissionregistrationV1().MutatingWebhookConfigurations(), q)
	case *appsv1.Deployment:
		return wrapTypedClient(c.AppsV1().Deployments(q.Namespace), q)
	case *appsv1.DaemonSet:
		return wrapTypedClient(c.AppsV1().DaemonSets(q.Namespace), q)
	case *appsv1.StatefulSet:
		return wrapTypedClient(c.AppsV1().StatefulSets(q.Namespace), q)
	case *batchv1.Job:
		return wrapTypedClient(c.BatchV1().Jobs(q.Namespace), q)
	case *batchv1.CronJob:
		return wrapTypedClient(c.BatchV1().CronJobs(q.Namespace), q)
	}

	resource := DynamicClient(c).Resource(k.GroupVersionResource(k.Versions[0]))
	return wrapTypedClient(dynamicAdapter{resource.Namespace(q.Namespace)}, q)
}

// typedClient is the set of methods that all typed clients of client-go have in common.
type typedClient[O source.Object, L runtime.Object] interface {
	Get(context.Context, string, metav1.GetOptions) (O, error)
	List(context.Context, metav1.ListOptions) (L, error)
	Watch(context.Context, metav1.ListOptions) (watch.Interface, error)
}

// dynamicAdapter adapts a dynamic client to the typedClient interface.
type dynamicAdapter struct{ dynamic.ResourceInterface }

func (a dynamicAdapter) Get(ctx context.Context, name string, opts metav1.GetOptions) (source.Object, error) {
	return a.ResourceInterface.Get(ctx, name, opts)
}

// wrapTypedClient returns a ResourceClient that sends the requests for q through c.
func wrapTypedClient[O source.Object, L runtime.Object](c typedClient[O, L], q source.Query) ResourceClient {
	return ResourceClient{
		query: q,
		watch: c.Watch,
		get: func(ctx context.Context, name string) (source.Object, error) {
			return c.Get(ctx, name, metav1.GetOptions{})
		},
		list: func(ctx context.Context, opts metav1.ListOptions) (runtime.Object, error) {
			return c.List(ctx, opts)
		},
	}
}

// withSelectors returns opts with the label and field selectors of q. The name in q becomes a field selector.
func withSelectors(opts metav1.ListOptions, q source.Query) metav1.ListOptions {
	opts.LabelSelector = q.Labels
	opts.FieldSelector = q.Fields
	if q.Name != "" {
		nameSelector := metav1.ObjectNameField + "=" + fields.EscapeValue(q.Name)
		opts.FieldSelector = strings.TrimPrefix(q.Fields+","+nameSelector, ",")
	}
	return opts
}

// List returns one page of the objects.
func (r ResourceClient) List(ctx context.Context, opts metav1.ListOptions) (runtime.Object, error) {
	return r.list(ctx, withSelectors(opts, r.query))
}

// Watch starts a watch of the objects.
func (r ResourceClient) Watch(ctx context.Context, opts metav1.ListOptions) (watch.Interface, error) {
	return r.watch(ctx, withSelectors(opts, r.query))
}

// Each calls yield for every object, reading page by page. It returns the resource version of the list, or "" if the
// query is for a single object.
func (r ResourceClient) Each(ctx context.Context, yield func(source.Object)) (version string, err error) {
	if r.query.IsSingleObject() {
		obj, err := r.get(ctx, r.query.Name)
		if err != nil {
			return "", err
		}
		yield(obj)
		return "", nil
	}

	opts := metav1.ListOptions{Limit: pageSize}
	for {
		page, err := r.List(ctx, opts)
		if err != nil {
			return "", err
		}
		listMeta, err := meta.ListAccessor(page)
		if err != nil {
			return "", err
		}

		// Copy each object, so that retaining one does not keep its whole page in memory.
		err = meta.EachListItemWithAlloc(page, func(obj runtime.Object) error {
			yield(obj.(source.Object))
			return nil
		})

		opts.Continue = listMeta.GetContinue()
		if err != nil || opts.Continue == "" {
			return listMeta.GetResourceVersion(), err
		}
	}
}
