package kube

import (
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/kubernetes"

	"minato/internal/source"
	"minato/internal/source/metallb"
)

// extendedClient is a clientset that also carries a dynamic client for custom resources, and optionally a Reader.
type extendedClient struct {
	kubernetes.Interface
	dynamicClient dynamic.Interface
	reader        source.Reader // see WithReader
}

// WithDynamicClient attaches a client for custom resources to client. The result of NewClient already has one.
func WithDynamicClient(client kubernetes.Interface, dynamicClient dynamic.Interface) kubernetes.Interface {
	return extendedClient{Interface: client, dynamicClient: dynamicClient}
}

// DynamicClient returns the client that WithDynamicClient attached, or nil if there is none.
func DynamicClient(client kubernetes.Interface) dynamic.Interface {
	c, _ := client.(extendedClient)
	return c.dynamicClient
}

// WithReader returns a client for which ClientReader returns r. Such a Reader may answer without calling the API.
func WithReader(client kubernetes.Interface, r source.Reader) kubernetes.Interface {
	return extendedClient{Interface: client, dynamicClient: DynamicClient(client), reader: r}
}

// ClientReader returns the Reader that WithReader attached to client, or a new Reader if there is none.
func ClientReader(client kubernetes.Interface) source.Reader {
	if c, _ := client.(extendedClient); c.reader != nil {
		return c.reader
	}
	return NewReader(client)
}

// MetalLBResource returns the API resource of a MetalLB custom resource, given its plural name.
func MetalLBResource(plural string) schema.GroupVersionResource {
	v, _ := schema.ParseGroupVersion(metallb.APIVersion)
	return v.WithResource(plural)
}
