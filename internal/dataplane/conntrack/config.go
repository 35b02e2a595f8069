package conntrack

import (
	"cmp"
	"time"
)

// Limits are kube-proxy's settings for conntrack. A field that is nil has kube-proxy's default, and a zero value leaves
// the kernel's setting as it is. The type exists on all systems, because `migrate` reads kube-proxy's configuration.
type Limits struct {
	MaxPerCore, Min                                                    *int
	EstablishedTimeout, CloseWaitTimeout, UDPTimeout, UDPStreamTimeout *time.Duration
	BeLiberal                                                          *bool
}

// WithDefaults returns the limits with the fields of defaults in the place of those that are nil.
func (l Limits) WithDefaults(defaults Limits) Limits {
	return Limits{cmp.Or(l.MaxPerCore, defaults.MaxPerCore), cmp.Or(l.Min, defaults.Min),
		cmp.Or(l.EstablishedTimeout, defaults.EstablishedTimeout), cmp.Or(l.CloseWaitTimeout, defaults.CloseWaitTimeout),
		cmp.Or(l.UDPTimeout, defaults.UDPTimeout), cmp.Or(l.UDPStreamTimeout, defaults.UDPStreamTimeout),
		cmp.Or(l.BeLiberal, defaults.BeLiberal)}
}
