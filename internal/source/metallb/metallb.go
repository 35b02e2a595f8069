package metallb

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/selection"
	"k8s.io/utils/ptr"

	"minato/internal/model"
)

// APIVersion is the API group and version of MetalLB's custom resources. minato obeys them only in the namespace of the
// address pools, because anyone who can write them can assign any address of the nodes' network.
const APIVersion = Group + "/v1beta1"

// Group is MetalLB's API group.
const Group = "metallb.io"

// IPAddressPool is MetalLB's custom resource for a pool.
type IPAddressPool struct {
	metav1.TypeMeta   `json:",inline"`
	metav1.ObjectMeta `json:"metadata"`
	Spec              struct {
		Addresses         []string           `json:"addresses"`
		AutoAssign        *bool              `json:"autoAssign"`
		AvoidBuggyIPs     bool               `json:"avoidBuggyIPs"`
		ServiceAllocation *ServiceAllocation `json:"serviceAllocation"`
	} `json:"spec"`
	Status map[string]any `json:"status"`
}

// ServiceAllocation is the part of an IPAddressPool that says which Services get addresses.
type ServiceAllocation struct {
	Priority           int                    `json:"priority"` // lower values come first, but 0 comes last
	Namespaces         []string               `json:"namespaces"`
	NamespaceSelectors []metav1.LabelSelector `json:"namespaceSelectors"`
	ServiceSelectors   []metav1.LabelSelector `json:"serviceSelectors"`
}

// L2Advertisement is MetalLB's custom resource for announcing the addresses of pools with ARP and NDP.
type L2Advertisement struct {
	metav1.TypeMeta   `json:",inline"`
	metav1.ObjectMeta `json:"metadata"`
	Spec              struct {
		IPAddressPools         []string               `json:"ipAddressPools"`
		IPAddressPoolSelectors []metav1.LabelSelector `json:"ipAddressPoolSelectors"`
		NodeSelectors          []metav1.LabelSelector `json:"nodeSelectors"`
		Interfaces             []string               `json:"interfaces"`
		ServiceSelectors       []metav1.LabelSelector `json:"serviceSelectors"`
		PreferredNodeSelectors []struct {
			Weight     int                  `json:"weight"`
			Preference metav1.LabelSelector `json:"preference"`
		} `json:"preferredNodeSelectors"`
	} `json:"spec"`
	Status map[string]any `json:"status"`
}

// PoolObject is a converted IPAddressPool. It has no advertisements yet, and its ranges may still overlap other pools.
type PoolObject struct {
	pool                 model.Pool
	labels               map[string]string
	created              time.Time
	hasServiceAllocation bool // spec.serviceAllocation is set, so the pool is tried first
	priority             int
	namespaceSelectors   model.Selectors // selects namespaces in addition to pool.Namespaces
	err                  error
}

// AdvertisementObject is a converted L2Advertisement that has not been matched with pools yet.
type AdvertisementObject struct {
	ref           model.ConfigObject
	advertisement model.L2Advertisement
	poolSelection
	err error
}

func (o *PoolObject) refAndError() (model.ConfigObject, error) { return o.pool.Object, o.err }

func (o *AdvertisementObject) refAndError() (model.ConfigObject, error) { return o.ref, o.err }

// ConvertAddressPool validates and converts an IPAddressPool. It has no side effects.
func ConvertAddressPool(o *IPAddressPool) *PoolObject {
	spec := &o.Spec
	out := &PoolObject{
		labels:  o.Labels,
		created: o.CreationTimestamp.UTC(),
		pool: model.Pool{
			Name:                       o.Name,
			AutoAssign:                 ptr.Deref(spec.AutoAssign, true),
			AvoidBuggyIPs:              spec.AvoidBuggyIPs,
			RestrictedByAdvertisements: true,
			Object:                     newObjectRef("IPAddressPool", o),
		},
	}

	var addressesErr, namespacesErr, servicesErr error
	if len(spec.Addresses) == 0 {
		addressesErr = errors.New("spec.addresses is empty")
	}

	for i, s := range spec.Addresses {
		r, err := model.ParseRange(s)
		if err != nil {
			addressesErr = fmt.Errorf("spec.addresses[%d]: %w", i, err)
			break
		}
		out.pool.Ranges = append(out.pool.Ranges, r)
	}

	if len(spec.Addresses) > maxPoolRanges {
		addressesErr = fmt.Errorf("spec.addresses has more than %d ranges; join some of them", maxPoolRanges)
	}

	if a := spec.ServiceAllocation; a != nil {
		out.hasServiceAllocation = true
		out.priority = a.Priority
		out.namespaceSelectors, namespacesErr = convertSelectors("spec.serviceAllocation.namespaceSelectors",
			a.NamespaceSelectors)
		out.pool.Services, servicesErr = convertSelectors("spec.serviceAllocation.serviceSelectors", a.ServiceSelectors)
		// Use a non-nil slice even if only selectors are given, because nil would allow all namespaces.
		if len(a.Namespaces)+len(a.NamespaceSelectors) > 0 {
			out.pool.Namespaces = append([]string{}, a.Namespaces...)
		}
	}

	out.err = cmp.Or(namespacesErr, servicesErr, addressesErr)
	return out
}

// ConvertL2Advertisement validates and converts an L2Advertisement. It has no side effects.
func ConvertL2Advertisement(o *L2Advertisement) *AdvertisementObject {
	spec := &o.Spec
	out := &AdvertisementObject{
		ref:           newObjectRef("L2Advertisement", o),
		poolSelection: poolSelection{pools: spec.IPAddressPools},
		advertisement: model.L2Advertisement{Name: o.Name, Interfaces: spec.Interfaces},
	}

	a := &out.advertisement
	var errs [3]error
	out.selectors, errs[0] = convertSelectors("spec.ipAddressPoolSelectors", spec.IPAddressPoolSelectors)
	a.Nodes, errs[1] = convertSelectors("spec.nodeSelectors", spec.NodeSelectors)
	a.Services, errs[2] = convertSelectors("spec.serviceSelectors", spec.ServiceSelectors)
	out.err = cmp.Or(errs[:]...)

	for _, p := range spec.PreferredNodeSelectors {
		s, err := convertSelectors("spec.preferredNodeSelectors", []metav1.LabelSelector{p.Preference})
		if err != nil {
			out.err = cmp.Or(out.err, err)
			break
		}
		a.Preferred = append(a.Preferred, model.NodePreference{Weight: p.Weight, Nodes: s[0]})
	}
	return out
}

// DecodeAddressPool is like ConvertAddressPool for an unstructured object. decodeErr reports unknown fields and fields
// of the wrong type. Only a wrong type makes the pool invalid.
func DecodeAddressPool(u *unstructured.Unstructured) (_ *PoolObject, decodeErr error) {
	var o IPAddressPool
	unknown, err := decodeCustomResource(u.Object, &o)
	if err != nil {
		return InvalidPool(unstructuredRef(u), err), err
	}
	return ConvertAddressPool(&o), errors.Join(unknown...)
}

// DecodeL2Advertisement is like ConvertL2Advertisement for an unstructured object. decodeErr reports unknown fields and
// fields of the wrong type. Only a wrong type makes the advertisement invalid.
func DecodeL2Advertisement(u *unstructured.Unstructured) (_ *AdvertisementObject, decodeErr error) {
	var o L2Advertisement
	unknown, err := decodeCustomResource(u.Object, &o)
	if err != nil {
		return InvalidAdvertisement(unstructuredRef(u), err), err
	}
	return ConvertL2Advertisement(&o), errors.Join(unknown...)
}

// convertSelectors converts Kubernetes label selectors to the model's form. field names them in errors.
func convertSelectors(field string, labelSelectors []metav1.LabelSelector) (out model.Selectors, err error) {
	for i := range labelSelectors {
		s, err := metav1.LabelSelectorAsSelector(&labelSelectors[i])
		if err != nil {
			return nil, fmt.Errorf("%s[%d]: %w", field, i, err)
		}

		requirements, _ := s.Requirements()
		var selector model.Selector
		for _, r := range requirements {
			op := r.Operator()
			values := r.ValuesUnsorted()
			slices.Sort(values)
			selector = append(selector, model.Requirement{
				Key:    r.Key(),
				Values: values,
				Not:    op == selection.NotIn || op == selection.DoesNotExist,
			})
		}
		out = append(out, selector)
	}
	return out, nil
}

// Versions returns the API versions of a kind that minato reads, newest first.
func Versions(kind string) []string {
	if kind == "BGPPeer" {
		return []string{"v1beta2", "v1beta1"}
	}
	return []string{"v1beta1"}
}

func newObjectRef(kind string, o metav1.Object) model.ConfigObject {
	return model.ConfigObject{
		APIVersion: Group + "/" + Versions(kind)[0],
		Kind:       kind,
		Name:       model.NameOf(o),
		UID:        string(o.GetUID()),
	}
}

func unstructuredRef(u *unstructured.Unstructured) model.ConfigObject {
	return newObjectRef(u.GetKind(), u)
}

// InvalidPool returns a placeholder for an IPAddressPool that cannot be decoded.
func InvalidPool(o model.ConfigObject, err error) *PoolObject {
	return &PoolObject{pool: model.Pool{Name: o.Name.Name, Object: o}, err: err}
}

// InvalidAdvertisement returns a placeholder for an L2Advertisement that cannot be decoded.
func InvalidAdvertisement(o model.ConfigObject, err error) *AdvertisementObject {
	return &AdvertisementObject{ref: o, err: err}
}

// Name returns the name of the IPAddressPool.
func (o *PoolObject) Name() model.ObjectName { return o.pool.Object.Name }

// Name returns the name of the L2Advertisement.
func (o *AdvertisementObject) Name() model.ObjectName { return o.ref.Name }
