package kube

import (
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/kubernetes"

	"minato/internal/source"
	"minato/internal/source/metallb"
)

// clients is a client that also knows custom resources.
type clients struct {
	kubernetes.Interface
	custom dynamic.Interface
	reader source.Reader // see WithReader
}

// WithDynamicClient adds a client for custom resources to another one. Client returns such a pair.
func WithDynamicClient(client kubernetes.Interface, custom dynamic.Interface) kubernetes.Interface {
	return clients{Interface: client, custom: custom}
}

// DynamicClient returns the client for custom resources that WithDynamicClient has added; nil if there is none.
func DynamicClient(client kubernetes.Interface) dynamic.Interface {
	c, _ := client.(clients)
	return c.custom
}

// WithReader returns a client whose ClientReader is r, which may answer without asking the API.
func WithReader(client kubernetes.Interface, r source.Reader) kubernetes.Interface {
	return clients{client, DynamicClient(client), r}
}

// ClientReader returns the Reader that WithReader has added to a client, or else a new one.
func ClientReader(client kubernetes.Interface) source.Reader {
	if c, _ := client.(clients); c.reader != nil {
		return c.reader
	}
	return NewReader(client)
}

// MetalLBResource names a kind of MetalLB's custom resources.
func MetalLBResource(plural string) schema.GroupVersionResource {
	v, _ := schema.ParseGroupVersion(metallb.APIVersion)
	return v.WithResource(plural)
}
