package dns

import (
	"net/netip"
	"slices"
)

// PodMode says which names such as 10-244-1-5.NAMESPACE.pod exist. The modes are those of CoreDNS.
type PodMode uint8

const (
	PodsInsecure PodMode = iota // any address, in a namespace that exists: what kubeadm sets, and the default
	PodsDisabled                // none
	PodsVerified                // addresses of pods of that namespace
)

// Options are those of CoreDNS's plugin kubernetes. The zero value is the default.
type Options struct {
	Pods PodMode
	// PodExists reports for PodsVerified whether a pod of the namespace has the address, given as text. It is called
	// at any time and from any goroutine. Nil: no pod has.
	PodExists func(namespace, addr string) bool
	// PodsSynced reports whether PodExists knows the pods yet; nil: it does. Before, names of pods that it does not
	// find get SERVFAIL.
	PodsSynced         func() bool
	TTL                int      // seconds; 0: 5, negative: 0
	EndpointPodNames   bool     // endpoints without a hostname are called as their pods are
	NoEndpoints        bool     // no names of endpoints, and so none of headless Services
	IgnoreEmptyService bool     // a Service without ready endpoints does not exist
	Namespaces         []string // those whose names exist; empty: all
	// ReverseZones are wire names of reverse zones that are ours, like "\x07in-addr\x04arpa\x00". They count beside
	// the ranges of Zone.ReverseCIDRs, which minato-agent does not know.
	ReverseZones []string
	// ExtraDomains are wire names of further domains that have the same names as Zone.Domain. They have no records of
	// their own: a query is looked up in Zone.Domain.
	ExtraDomains []string
}

const (
	DefaultTTL = 5 // seconds, CoreDNS's default; nothing of ours caches the own zone, so it bounds what clients keep
	maxSOATTL  = 5 // of what does not exist: a longer one hides new pods of a StatefulSet (kubernetes#92559)
)

func (o *Options) effectiveTTL() uint32 {
	switch {
	case o.TTL < 0:
		return 0
	case o.TTL == 0:
		return DefaultTTL
	}
	return uint32(o.TTL)
}

// exposesNamespace reports whether names of the namespace may exist.
func (o *Options) exposesNamespace(namespace string) bool {
	return len(o.Namespaces) == 0 || slices.Contains(o.Namespaces, namespace)
}

// podsAreSynced reports whether all pods were read.
func (o *Options) podsAreSynced() bool {
	return o.Pods != PodsVerified || o.PodsSynced == nil || o.PodsSynced()
}

// allowsPodName reports whether the address is answered as a pod's name, in a namespace that exists.
func (o *Options) allowsPodName(namespace []byte, a netip.Addr) bool {
	switch o.Pods {
	case PodsInsecure:
		return true
	case PodsVerified:
		return o.PodExists != nil && o.PodExists(string(namespace), a.String())
	}
	return false
}
