package proxyservice

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"

	discoveryv1 "k8s.io/api/discovery/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/model"
	"minato/internal/source"
)

// NewSlice returns an EndpointSlice for a Service, without ports and endpoints.
func (w Writer) NewSlice(
	service model.ServiceName, name string, family discoveryv1.AddressType,
) *discoveryv1.EndpointSlice {
	return &discoveryv1.EndpointSlice{
		AddressType: family,
		ObjectMeta: metav1.ObjectMeta{
			Namespace: service.Namespace,
			Name:      name,
			Labels:    map[string]string{discoveryv1.LabelServiceName: service.Name, discoveryv1.LabelManagedBy: w.FieldManager},
		},
	}
}

// PreferSameNode sets topology hints so that each client uses the proxy on its own node, which avoids an extra hop.
// Nodes without a ready proxy use all endpoints.
//
// Setting trafficDistribution on the Service would not work: Kubernetes writes no hints for a Service without a
// selector. Also, older API servers reject PreferSameNode, whereas they merely drop these hints.
func PreferSameNode(endpoints []discoveryv1.Endpoint) {
	for i, e := range endpoints {
		if e.NodeName != nil {
			endpoints[i].Hints = &discoveryv1.EndpointHints{ForNodes: []discoveryv1.ForNode{{Name: *e.NodeName}}}
		}
	}
}

// ManagedSlices returns the EndpointSlices of a Service that this Writer manages, by name. svc may be nil.
func (w Writer) ManagedSlices(svc *model.Service) map[string]*model.BackendSlice {
	if svc == nil {
		return nil
	}
	managed := map[string]*model.BackendSlice{}
	for _, slice := range svc.Slices {
		if slice.ManagedBy == w.FieldManager {
			managed[slice.Name] = slice
		}
	}
	return managed
}

// WriteSlices writes the wanted slices of a Service, and then deletes its other slices that this Writer manages. have
// may be nil.
func (w Writer) WriteSlices(ctx context.Context, have *model.Service, want []*discoveryv1.EndpointSlice) (err error) {
	stale := w.ManagedSlices(have)
	for _, slice := range want {
		if !IsSliceUpToDate(stale[slice.Name], slice) {
			if failure := w.writeSlice(ctx, slice); failure != nil {
				err = errors.Join(err, fmt.Errorf("write EndpointSlice %s: %w", slice.Name, failure))
			}
		}
		delete(stale, slice.Name)
	}

	if len(stale) == 0 {
		return err
	}
	return errors.Join(err, w.deleteSlices(ctx, have.Name.Namespace, slices.Collect(maps.Keys(stale))))
}

// IsSliceUpToDate reports whether have routes connections the same way as want. have may be nil.
func IsSliceUpToDate(have *model.BackendSlice, want *discoveryv1.EndpointSlice) bool {
	converted, _ := source.ConvertEndpointSlice(want) // cannot fail: NewSlice has set the Service label
	return have != nil && have.Shares == converted.Slice.Shares && have.ManagedBy == converted.Slice.ManagedBy &&
		slices.EqualFunc(have.Backends, converted.Slice.Backends, isBackendUpToDate)
}

// isBackendUpToDate reports whether an endpoint matches the wanted one. It ignores node hints that an older API server
// has dropped, because writing them again would change nothing.
func isBackendUpToDate(have, want model.Backend) bool {
	hintsDropped := have.Hints != nil && len(have.ForNodes()) == 0 && len(have.ForZones()) == 0
	if hintsDropped && want.Hints != nil {
		have.Hints = want.Hints
	}
	return reflect.DeepEqual(have, want)
}

func (w Writer) writeSlice(ctx context.Context, slice *discoveryv1.EndpointSlice) error {
	if err := w.RateLimiter.Wait(ctx); err != nil {
		return err
	}

	client := w.Client.DiscoveryV1().EndpointSlices(slice.Namespace)
	live, err := client.Get(ctx, slice.Name, metav1.GetOptions{})
	if apierrors.IsNotFound(err) {
		_, err = client.Create(ctx, slice, metav1.CreateOptions{FieldManager: w.FieldManager})
		return err
	}
	if err != nil {
		return err
	}

	current, ok := source.ConvertEndpointSlice(live)
	attached := ok && current.Service.Name == slice.Labels[discoveryv1.LabelServiceName] && !current.HiddenFromProxies
	if attached && IsSliceUpToDate(current.Slice, slice) {
		return nil // already written, but the snapshot does not show it yet
	}

	slice.ResourceVersion = live.ResourceVersion
	_, err = client.Update(ctx, slice, metav1.UpdateOptions{FieldManager: w.FieldManager})
	return err
}

func (w Writer) deleteSlices(ctx context.Context, namespace string, names []string) error {
	var errs []error
	for _, name := range names {
		err := w.RateLimiter.Wait(ctx)
		if err == nil {
			err = w.Client.DiscoveryV1().EndpointSlices(namespace).Delete(ctx, name, metav1.DeleteOptions{})
		}
		if err != nil && !apierrors.IsNotFound(err) {
			errs = append(errs, fmt.Errorf("delete EndpointSlice %s: %w", name, err))
		}
	}
	return errors.Join(errs...)
}
