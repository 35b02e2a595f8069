package dns

import (
	"net/netip"
	"slices"
)

// PodMode selects which pod names, such as 10-244-1-5.NAMESPACE.pod, are answered. The modes are the same as in
// CoreDNS.
type PodMode uint8

const (
	PodsInsecure PodMode = iota // any IP address, if the namespace exists; the default, as with kubeadm
	PodsDisabled                // no pod names
	PodsVerified                // only the addresses of pods in that namespace
)

// Options holds the options of CoreDNS's kubernetes plugin. The zero value selects the defaults.
type Options struct {
	Pods PodMode
	// PodExists reports whether a pod in the namespace has the address. It is used with PodsVerified, and may be called at
	// any time from any goroutine. If it is nil, no pod exists.
	PodExists func(namespace, addr string) bool
	// PodsSynced reports whether the initial sync of pods has finished. Until then, queries for unknown pod names get
	// SERVFAIL. If it is nil, pods count as synced.
	PodsSynced func() bool

	TTL                int      // in seconds; 0 selects DefaultTTL, and a negative value selects a TTL of 0
	EndpointPodNames   bool     // name endpoints that have no hostname after their pod
	NoEndpoints        bool     // serve no endpoint names, and therefore no headless Services
	IgnoreEmptyService bool     // treat a Service without ready endpoints as nonexistent
	Namespaces         []string // namespaces to serve; empty means all

	// ReverseZones lists reverse zones that the cluster is authoritative for, in addition to Zone.ReverseCIDRs. They are
	// in wire format, such as "\x07in-addr\x04arpa\x00". minato-agent needs them, because it does not know the cluster's
	// CIDRs.
	ReverseZones []string
	// ExtraDomains lists the wire names of additional domains that mirror Zone.Domain. They have no records of their own,
	// so queries for them are looked up in Zone.Domain.
	ExtraDomains []string
}

const (
	// DefaultTTL is the default TTL of records in seconds, as in CoreDNS. The server never caches the cluster's zones, so
	// this also limits how long clients see outdated records.
	DefaultTTL = 5

	// maxSOATTL limits how many seconds clients cache negative answers. A longer time would hide new pods of a StatefulSet
	// (kubernetes#92559).
	maxSOATTL = 5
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

// exposesNamespace reports whether names in the namespace are served.
func (o *Options) exposesNamespace(namespace string) bool {
	return len(o.Namespaces) == 0 || slices.Contains(o.Namespaces, namespace)
}

// podsAreSynced reports whether the initial sync of pods has finished, or is not needed in this mode.
func (o *Options) podsAreSynced() bool {
	return o.Pods != PodsVerified || o.PodsSynced == nil || o.PodsSynced()
}

// allowsPodName reports whether the pod mode allows a pod name for the address. The caller checks that the namespace
// exists.
func (o *Options) allowsPodName(namespace []byte, a netip.Addr) bool {
	switch o.Pods {
	case PodsInsecure:
		return true
	case PodsVerified:
		return o.PodExists != nil && o.PodExists(string(namespace), a.String())
	}
	return false
}
