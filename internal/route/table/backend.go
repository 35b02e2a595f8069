package table

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"minato/internal/model"
)

// Backend is a destination that receives a weighted share of a rule's requests.
type Backend struct {
	Pool   PoolName
	Weight int       // the backend's share is Weight divided by Rule.TotalWeight
	Source ObjectRef // the object that names the backend; may differ from Rule.Source
	// ErrorStatus is the HTTP status that requests get because the backend reference is invalid. It is 0 for a valid one.
	ErrorStatus int
	// Fallback receives the backend's requests while Pool has no ready endpoint. If it is nil, those requests fail.
	Fallback *PoolName
	Policy   *model.RoutePolicy // per-backend filters, applied after the rule's filters; may be nil
}

// RequestMirror sends a copy of some requests to another pool: Weight out of every Total.
type RequestMirror struct {
	Pool          PoolName
	Weight, Total int
}

// ReadyPool returns Fallback if it is set and Pool is not ready, and Pool otherwise. It calls ready only if there is a
// Fallback.
func (b *Backend) ReadyPool(ready func(PoolName) bool) PoolName {
	if b.Fallback == nil || ready(b.Pool) {
		return b.Pool
	}
	return *b.Fallback
}

func (b Backend) String() string {
	if b.ErrorStatus != 0 {
		return fmt.Sprintf("error %d", b.ErrorStatus)
	}
	return b.Pool.String()
}

// TotalWeight returns the sum of the weights of all backends.
func (r *Rule) TotalWeight() (total int) {
	for i := range r.Backends {
		total += r.Backends[i].Weight
	}
	return total
}

// ChooseBackend picks a backend by weight, using a non-negative random number. It returns nil if all weights are zero.
func (r *Rule) ChooseBackend(random int) *Backend {
	total := r.TotalWeight()
	if total == 0 {
		return nil
	}

	// Each backend covers a range of numbers as wide as its weight. The first backend gets the range that is left over.
	random %= total
	for i := 1; i < len(r.Backends); i++ {
		random -= r.Backends[i].Weight
		if random < 0 {
			return &r.Backends[i]
		}
	}
	return &r.Backends[0]
}

// FirstPool returns the pool of the first backend, for callers that can name only one pool per rule. It returns the
// zero value if the rule has no backends.
func (r *Rule) FirstPool() PoolName {
	if len(r.Backends) == 0 {
		return PoolName{}
	}
	return r.Backends[0].Pool
}

// IsDefaultWithoutBackend reports whether the rule stands for requests that match no path, and forwards none of them.
func (r *Rule) IsDefaultWithoutBackend() bool { return r.IsDefault && r.FirstPool().IsZero() }

// MainBackend returns the backend that receives all requests, or the first backend if they are split. If the rule has
// no backends, only Source is set in the result.
func (r *Rule) MainBackend() Backend {
	if len(r.Backends) == 0 {
		return Backend{Source: r.Source}
	}

	total := r.TotalWeight()
	for _, b := range r.Backends {
		if b.Weight == total {
			return b
		}
	}
	return r.Backends[0]
}

// SamePools reports whether two rules have the same backends, and the same pools for errors and authentication.
func (r *Rule) SamePools(other *Rule) bool {
	return r.ErrorPool.OrZero() == other.ErrorPool.OrZero() &&
		r.SameAuthPool(other) &&
		slices.EqualFunc(r.Backends, other.Backends, sameBackend)
}

// sameBackend reports whether two backends are equal, comparing Fallback by value rather than by pointer.
func sameBackend(a, b Backend) bool {
	if a.Fallback.OrZero() != b.Fallback.OrZero() {
		return false
	}
	a.Fallback = b.Fallback
	return a == b
}

// PoolReference is a reference to a pool, together with the object that contains the reference.
type PoolReference struct {
	Pool   PoolName
	Source ObjectRef
}

// Pools returns all pools that the rule needs. A pool may appear more than once.
func (r *Rule) Pools() []PoolReference {
	var uses []PoolReference
	for _, b := range r.Backends {
		if b.ErrorStatus == 0 {
			uses = append(uses, PoolReference{Pool: b.Pool, Source: b.Source})
		}
		if b.Fallback != nil {
			uses = append(uses, PoolReference{Pool: *b.Fallback, Source: r.Source})
		}
	}

	for _, m := range r.Mirrors {
		uses = append(uses, PoolReference{Pool: m.Pool, Source: r.Source})
	}
	if r.AuthPool != nil {
		uses = append(uses, PoolReference{Pool: *r.AuthPool, Source: r.Source})
	}
	if r.ErrorPool != nil {
		uses = append(uses, PoolReference{Pool: *r.ErrorPool, Source: r.Source})
	}

	uses = append(uses, r.proxyPassPools()...)
	return append(uses, r.ServerBlock.proxyPassPools()...)
}

// PoolName identifies one port of a Service, by number or by name. If both are zero, it means the first port. Rules
// that connect to the same endpoints with different Upstream settings use different pools.
type PoolName struct {
	Service  model.ServiceName
	Host     string // a host name or IP address to use instead of Service
	Upstream model.Upstream
	PortName string
	Port     uint16
	// NoExternalNames forbids Services of type ExternalName.
	NoExternalNames bool
	// AllowTargetPort lets the port also match a targetPort. The first matching port of the Service is used.
	AllowTargetPort bool
	// SearchesNamespaces lets an external name such as example.com also mean a Service in the namespace "com".
	SearchesNamespaces bool
}

// UpstreamName returns the name that ingress-nginx gives the pool, or "" if the pool has no Service.
func (n PoolName) UpstreamName() string {
	if n.Service.Name == "" {
		return ""
	}
	return n.Service.Namespace + "-" + n.Service.Name + "-" + n.ServicePort()
}

// IsZero reports whether n names no pool.
func (n PoolName) IsZero() bool { return n == PoolName{} }

// OrZero returns *n, or the zero value if n is nil.
func (n *PoolName) OrZero() PoolName { return *cmp.Or(n, &PoolName{}) }

// OrNil returns a pointer to a copy of n, or nil if n is the zero value.
func (n PoolName) OrNil() *PoolName {
	if n.IsZero() {
		return nil
	}
	return &n
}

func (n PoolName) String() string {
	switch {
	case n.Host != "":
		if strings.Contains(n.Host, ":") {
			return "[" + n.Host + "]:" + n.ServicePort()
		}
		return n.Host + ":" + n.ServicePort()
	case n.Service.Name == "":
		return "nothing"
	case n.PortName != "":
		return n.Service.String() + ":" + n.PortName
	case n.Port == 0:
		return n.Service.String()
	}
	return fmt.Sprintf("%s:%d", n.Service, n.Port)
}

// ServicePort returns the port's name if it is set, and its number otherwise.
func (n PoolName) ServicePort() string { return cmp.Or(n.PortName, strconv.Itoa(int(n.Port))) }

// Compare orders pool names, by Service first. It is called many times per lookup, so it compares the other fields only
// if the Services are equal.
func (n PoolName) Compare(other PoolName) int {
	if c := strings.Compare(n.Service.Namespace, other.Service.Namespace); c != 0 {
		return c
	}
	if c := strings.Compare(n.Service.Name, other.Service.Name); c != 0 || n == other {
		return c
	}

	a, b := n.Upstream, other.Upstream
	return cmp.Or(
		cmp.Compare(n.Port, other.Port),
		cmp.Compare(n.PortName, other.PortName),
		cmp.Compare(a.Protocol, b.Protocol),
		cmp.Compare(a.ServerName, b.ServerName),
		cmp.Compare(a.ConnectTimeout, b.ConnectTimeout),
		cmp.Compare(a.ReadTimeout, b.ReadTimeout),
		model.CompareBool(n.NoExternalNames, other.NoExternalNames),
		model.CompareBool(a.UseClusterIP, b.UseClusterIP),
		cmp.Compare(a.SendTimeout, b.SendTimeout),
		comparePointers(a.Trust, b.Trust),
		comparePointers(a.ClientCertificate, b.ClientCertificate),
		a.TLS.Compare(b.TLS),
		cmp.Compare(n.Host, other.Host),
		model.CompareBool(n.AllowTargetPort, other.AllowTargetPort),
		model.CompareBool(n.SearchesNamespaces, other.SearchesNamespaces),
	)
}

// comparePointers orders two pointers by address. Unlike an order by content, this is consistent with ==.
func comparePointers[T any](a, b *T) int {
	return cmp.Compare(reflect.ValueOf(a).Pointer(), reflect.ValueOf(b).Pointer())
}
