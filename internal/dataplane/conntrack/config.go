package conntrack

import (
	"cmp"
	"time"
)

// Limits holds kube-proxy's conntrack settings. A nil field means kube-proxy's default, and a zero value leaves the
// kernel's setting unchanged. The type is available on all platforms, because `migrate` reads kube-proxy's
// configuration.
type Limits struct {
	MaxPerCore         *int // tracked connections per CPU
	MinEntries         *int // lower bound for the number of tracked connections
	EstablishedTimeout *time.Duration
	CloseWaitTimeout   *time.Duration
	UDPTimeout         *time.Duration
	UDPStreamTimeout   *time.Duration
	BeLiberal          *bool // accept TCP packets outside the window
}

// WithDefaults returns a copy of l in which each nil field is taken from defaults.
func (l Limits) WithDefaults(defaults Limits) Limits {
	return Limits{
		MaxPerCore:         cmp.Or(l.MaxPerCore, defaults.MaxPerCore),
		MinEntries:         cmp.Or(l.MinEntries, defaults.MinEntries),
		EstablishedTimeout: cmp.Or(l.EstablishedTimeout, defaults.EstablishedTimeout),
		CloseWaitTimeout:   cmp.Or(l.CloseWaitTimeout, defaults.CloseWaitTimeout),
		UDPTimeout:         cmp.Or(l.UDPTimeout, defaults.UDPTimeout),
		UDPStreamTimeout:   cmp.Or(l.UDPStreamTimeout, defaults.UDPStreamTimeout),
		BeLiberal:          cmp.Or(l.BeLiberal, defaults.BeLiberal),
	}
}
