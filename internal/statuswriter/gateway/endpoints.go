package gateway

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"reflect"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/statuswriter"
)

// maxEndpoints is the API's limit for one EndpointSlice.
const maxEndpoints = 1000

// slicesOf returns the EndpointSlices that the Service of a Gateway should have. Each port has its own, so a port that
// comes or goes never moves the endpoints of another one.
func (w *Writer) slicesOf(s *model.Snapshot, g *model.Gateway, f *front,
	have *model.Service) (all []*discoveryv1.EndpointSlice) {
	add := func(suffix string, family discoveryv1.AddressType) *discoveryv1.EndpointSlice {
		labels := labelsOf(g)
		labels[discoveryv1.LabelServiceName], labels[discoveryv1.LabelManagedBy] = have.Name.Name, manager
		all = append(all, &discoveryv1.EndpointSlice{AddressType: family, ObjectMeta: metav1.ObjectMeta{
			Namespace: have.Name.Namespace, Name: have.Name.Name + "-" + suffix, Labels: labels, OwnerReferences: ownedBy(g)}})
		return all[len(all)-1]
	}
	for _, p := range f.ports {
		if !p.Proxied || p.Target == 0 {
			continue
		}
		byFamily := map[bool][]discoveryv1.Endpoint{}
		for _, b := range w.proxies(s, have, p) {
			byFamily[b.Addr.Addr().Is6()] = append(byFamily[b.Addr.Addr().Is6()], statuswriter.EndpointOf(b))
		}
		for _, family := range []discoveryv1.AddressType{discoveryv1.AddressTypeIPv4, discoveryv1.AddressTypeIPv6} {
			chunks := slices.Chunk(byFamily[family == discoveryv1.AddressTypeIPv6], maxEndpoints)
			for i, endpoints := range slices.Collect(chunks) {
				slice := add(fmt.Sprintf("%s-%s-%d", p.Name(), strings.ToLower(string(family)), i), family)
				slice.Endpoints = endpoints
				slice.Ports = []discoveryv1.EndpointPort{
					{Name: new(p.Name()), Port: new(int32(p.Target)), Protocol: new(corev1.ProtocolTCP)}}
			}
		}
	}
	if shares := source.EncodeShares(f.ports); shares != "" {
		add("shares", discoveryv1.AddressTypeIPv4).Annotations = map[string]string{source.SharesAnnotation: shares}
	}
	return all
}

// proxies returns the proxies for a port, sorted by their addresses. Their port numbers mean nothing.
func (w *Writer) proxies(s *model.Snapshot, have *model.Service, p model.GatewayPort) (all []model.Backend) {
	if w.cfg.Proxies == (model.ServiceName{}) {
		all = w.listeningNodes(s, have, p)
	} else if own := s.Service(w.cfg.Proxies); own != nil {
		for b := range own.AllBackends() {
			all = append(all, *b)
		}
	}
	slices.SortStableFunc(all, func(a, b model.Backend) int { return a.Addr.Addr().Compare(b.Addr.Addr()) })
	return slices.CompactFunc(all, func(a, b model.Backend) bool { return a.Addr.Addr() == b.Addr.Addr() })
}

// listeningNodes returns the nodes whose proxies listen for a port. Those that are not Ready count only if none is, as
// after the machine was suspended. A proxy that has only just started keeps its endpoints, or the Gateway would lose
// all of them at every start.
func (w *Writer) listeningNodes(s *model.Snapshot, have *model.Service, p model.GatewayPort) (all []model.Backend) {
	had := map[string]bool{}
	for b := range have.Backends(p.Name(), model.TCP) {
		had[b.NodeName] = had[b.NodeName] || b.Ready && b.Addr.Port() == p.Target
	}
	byReady := map[bool][]model.Backend{}
	for n := range s.Nodes() {
		if listening, known := w.cfg.Listens(n.Name, p.Target); known && !listening || !known && !had[n.Name] {
			continue
		}
		for _, a := range []netip.Addr{n.Addr(false), n.Addr(true)} {
			if a.IsValid() {
				byReady[n.Ready] = append(byReady[n.Ready],
					model.Backend{Addr: netip.AddrPortFrom(a, 0), NodeName: n.Name, Ready: true, Serving: true})
			}
		}
	}
	return byReady[len(byReady[true]) > 0]
}

// reconcileSlices writes the wanted slices of a Service, and then deletes the others that it has from this writer.
func (w *Writer) reconcileSlices(ctx context.Context, have *model.Service, want []*discoveryv1.EndpointSlice) error {
	stale := map[string]*model.BackendSlice{}
	for _, slice := range have.Slices {
		if slice.ManagedBy == manager {
			stale[slice.Name] = slice
		}
	}
	var errs []error
	for _, slice := range want {
		if converted, _ := source.Slice(slice); !sameSlice(stale[slice.Name], converted.Slice) {
			if err := w.writeSlice(ctx, slice, converted); err != nil {
				errs = append(errs, fmt.Errorf("write EndpointSlice %s: %w", slice.Name, err))
			}
		}
		delete(stale, slice.Name)
	}
	for name := range stale {
		err := w.gateways.limit.Wait(ctx)
		if err == nil {
			err = w.cfg.Client.DiscoveryV1().EndpointSlices(have.Name.Namespace).Delete(ctx, name, metav1.DeleteOptions{})
		}
		if err != nil && !apierrors.IsNotFound(err) {
			errs = append(errs, fmt.Errorf("delete EndpointSlice %s: %w", name, err))
		}
	}
	return errors.Join(errs...)
}

// sameSlice compares what decides where connections go. have may be nil.
func sameSlice(have, want *model.BackendSlice) bool {
	return have != nil && have.Shares == want.Shares && have.ManagedBy == want.ManagedBy &&
		slices.EqualFunc(have.Backends, want.Backends, func(a, b model.Backend) bool { return reflect.DeepEqual(a, b) })
}

func (w *Writer) writeSlice(ctx context.Context, slice *discoveryv1.EndpointSlice, want *source.SliceObject) error {
	if err := w.gateways.limit.Wait(ctx); err != nil {
		return err
	}
	client := w.cfg.Client.DiscoveryV1().EndpointSlices(slice.Namespace)
	live, err := client.Get(ctx, slice.Name, metav1.GetOptions{})
	if apierrors.IsNotFound(err) {
		_, err = client.Create(ctx, slice, metav1.CreateOptions{FieldManager: manager})
		return err
	}
	if err != nil {
		return err
	}
	if has, ok := source.Slice(live); ok && has.Service == want.Service && !has.Headless &&
		sameSlice(has.Slice, want.Slice) {
		return nil // the snapshot is older than the last write
	}
	slice.ResourceVersion = live.ResourceVersion
	_, err = client.Update(ctx, slice, metav1.UpdateOptions{FieldManager: manager})
	return err
}
