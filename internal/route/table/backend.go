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

// Backend gets a share of the requests of a rule.
type Backend struct {
	Pool   PoolName
	Weight int       // its share is Weight of the rule's TotalWeight
	Source ObjectRef // names the pool; it need not be the source of the rule
	// ErrorStatus is the error that answers its share, because the reference to it is invalid; 0: Pool answers.
	ErrorStatus int
	// Fallback gets its share while Pool has no ready endpoint. With nil, these requests fail.
	Fallback *PoolName
	Policy   *model.RoutePolicy // the filters for its share, after those of the rule; nil: none
}

// Mirror is a pool that gets copies of Weight of Total requests.
type Mirror struct {
	Pool          PoolName
	Weight, Total int
}

// ReadyPool returns the pool for a request: Pool, or else Fallback. It calls ready only if there is a Fallback.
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

// ChooseBackend returns the backend for a random number, which must not be negative. It returns nil if no backend has
// any weight.
func (r *Rule) ChooseBackend(random int) *Backend {
	total := r.TotalWeight()
	if total == 0 {
		return nil
	}
	random %= total
	for i := 1; i < len(r.Backends); i++ {
		random -= r.Backends[i].Weight
		if random < 0 {
			return &r.Backends[i]
		}
	}
	return &r.Backends[0]
}

// FirstPool returns the pool of the first backend, which stands for the rule where only one can be named. It returns
// the zero value if the rule has no backends.
func (r *Rule) FirstPool() PoolName {
	if len(r.Backends) == 0 {
		return PoolName{}
	}
	return r.Backends[0].Pool
}

// MainBackend returns the backend that gets all requests, or else the first one. If the rule has none, the result has
// only a Source.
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
func (r *Rule) SamePools(o *Rule) bool {
	return r.ErrorPool.OrZero() == o.ErrorPool.OrZero() && r.SameAuthPool(o) &&
		slices.EqualFunc(r.Backends, o.Backends, func(a, b Backend) bool {
			same := a.Fallback.OrZero() == b.Fallback.OrZero()
			a.Fallback = b.Fallback
			return same && a == b
		})
}

// PoolUse is a pool with the object that names it.
type PoolUse struct {
	Pool   PoolName
	Source ObjectRef
}

// Pools returns all pools that the rule needs. A pool may appear more than once.
func (r *Rule) Pools() (uses []PoolUse) {
	for _, b := range r.Backends {
		if b.ErrorStatus == 0 {
			uses = append(uses, PoolUse{b.Pool, b.Source})
		}
		if b.Fallback != nil {
			uses = append(uses, PoolUse{*b.Fallback, r.Source})
		}
	}

	for _, m := range r.Mirrors {
		uses = append(uses, PoolUse{m.Pool, r.Source})
	}

	if r.AuthPool != nil {
		uses = append(uses, PoolUse{*r.AuthPool, r.Source})
	}
	if r.ErrorPool != nil {
		uses = append(uses, PoolUse{*r.ErrorPool, r.Source})
	}
	return append(append(uses, r.proxyPassPools()...), r.ServerBlock.proxyPassPools()...)
}

// PoolName names one port of a Service: by number, by name, or by neither for the first one. Rules that talk to the
// endpoints in different ways have different pools.
type PoolName struct {
	Service  model.ServiceName
	Host     string // a name or an address that takes the place of Service
	Upstream model.Upstream
	PortName string
	Port     uint16
	// NoExternalNames says that the Service may not have the type ExternalName.
	NoExternalNames bool
	AllowTargetPort bool // the port may also be a targetPort; the first one of the Service that fits counts
}

// UpstreamName returns the name that ingress-nginx gives to the pool; empty if it has no Service.
func (n PoolName) UpstreamName() string {
	if n.Service.Name == "" {
		return ""
	}
	return n.Service.Namespace + "-" + n.Service.Name + "-" + n.ServicePort()
}

// IsZero reports whether n names no pool.
func (n PoolName) IsZero() bool { return n == PoolName{} }

// OrZero returns the name of an optional pool, or the zero value for nil.
func (n *PoolName) OrZero() PoolName { return *cmp.Or(n, &PoolName{}) }

// OrNil is the reverse of OrZero.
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

// ServicePort returns the port as the rule names it.
func (n PoolName) ServicePort() string { return cmp.Or(n.PortName, strconv.Itoa(int(n.Port))) }

// Compare orders pools by their Services first. A look-up calls it many times, and the Service nearly always decides,
// so it compares the other fields only if needed.
func (n PoolName) Compare(other PoolName) int {
	if c := strings.Compare(n.Service.Namespace, other.Service.Namespace); c != 0 {
		return c
	}
	if c := strings.Compare(n.Service.Name, other.Service.Name); c != 0 || n == other {
		return c
	}

	a, b := n.Upstream, other.Upstream
	return cmp.Or(cmp.Compare(n.Port, other.Port), cmp.Compare(n.PortName, other.PortName), cmp.Compare(a.Protocol, b.Protocol),
		cmp.Compare(a.ServerName, b.ServerName), cmp.Compare(a.ConnectTimeout, b.ConnectTimeout),
		cmp.Compare(a.ReadTimeout, b.ReadTimeout),
		model.CompareBool(n.NoExternalNames, other.NoExternalNames), model.CompareBool(a.UseClusterIP, b.UseClusterIP),
		cmp.Compare(a.SendTimeout, b.SendTimeout), comparePointers(a.Trust, b.Trust),
		comparePointers(a.ClientCertificate, b.ClientCertificate),
		a.TLS.Compare(b.TLS), cmp.Compare(n.Host, other.Host), model.CompareBool(n.AllowTargetPort, other.AllowTargetPort))
}

// comparePointers gives an order that agrees with ==, which one by content would not.
func comparePointers[T any](a, b *T) int {
	return cmp.Compare(reflect.ValueOf(a).Pointer(), reflect.ValueOf(b).Pointer())
}
