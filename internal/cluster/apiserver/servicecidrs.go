package apiserver

import (
	"fmt"
	"net/netip"
	"slices"

	networkingv1 "k8s.io/api/networking/v1"
	"k8s.io/client-go/tools/cache"
)

// WatchServiceCIDRs calls changed after each change of a ServiceCIDR object. The function that it returns lists the
// ranges of all these objects, in a stable order.
func (s *Server) WatchServiceCIDRs(changed func()) (func() []netip.Prefix, error) {
	informer := s.informers.Networking().V1().ServiceCIDRs().Informer()
	_, err := informer.AddEventHandler(cache.ResourceEventHandlerFuncs{
		AddFunc:    func(any) { changed() },
		UpdateFunc: func(_, _ any) { changed() },
		DeleteFunc: func(any) { changed() },
	})
	if err != nil {
		return nil, fmt.Errorf("watch ServiceCIDRs: %w", err)
	}

	return func() (all []netip.Prefix) {
		var texts []string
		for _, o := range informer.GetStore().List() {
			texts = append(texts, o.(*networkingv1.ServiceCIDR).Spec.CIDRs...)
		}
		slices.Sort(texts)
		for _, text := range texts {
			if p, err := netip.ParsePrefix(text); err == nil {
				all = append(all, p.Masked())
			}
		}
		return all
	}, nil
}
