package kube

import (
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/kubernetes"

	"minato/internal/source"
	"minato/internal/source/metallb"
)

// extendedClient is a client that also knows custom resources.
type extendedClient struct {
	kubernetes.Interface
	dynamicClient dynamic.Interface
	reader        source.Reader // see WithReader
}

// WithDynamicClient adds a client for custom resources to another one. Client returns such a pair.
func WithDynamicClient(client kubernetes.Interface, dynamicClient dynamic.Interface) kubernetes.Interface {
	return extendedClient{Interface: client, dynamicClient: dynamicClient}
}

// DynamicClient returns the client for custom resources that WithDynamicClient has added; nil if there is none.
func DynamicClient(client kubernetes.Interface) dynamic.Interface {
	c, _ := client.(extendedClient)
	return c.dynamicClient
}

// WithReader returns a client whose ClientReader is r, which may answer without asking the API.
func WithReader(client kubernetes.Interface, r source.Reader) kubernetes.Interface {
	return extendedClient{client, DynamicClient(client), r}
}

// ClientReader returns the Reader that WithReader has added to a client, or else a new one.
func ClientReader(client kubernetes.Interface) source.Reader {
	if c, _ := client.(extendedClient); c.reader != nil {
		return c.reader
	}
	return NewReader(client)
}

// MetalLBResource names a kind of MetalLB's custom resources.
func MetalLBResource(plural string) schema.GroupVersionResource {
	v, _ := schema.ParseGroupVersion(metallb.APIVersion)
	return v.WithResource(plural)
}
