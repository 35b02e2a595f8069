package controllers

import (
	"context"

	"k8s.io/kubernetes/pkg/controller/endpoint"
	"k8s.io/kubernetes/pkg/controller/endpointslice"
	"k8s.io/kubernetes/pkg/controller/endpointslicemirroring"
	"k8s.io/kubernetes/pkg/controller/servicecidrs"
)

// Upstream's defaults of --max-endpoints-per-slice and --mirroring-max-endpoints-per-subset.
const (
	maxEndpointsPerSlice  = 100
	maxEndpointsPerSubset = 1000
)

// addServiceControllers adds the controllers for Endpoints, EndpointSlices and ServiceCIDRs. None of them batches
// updates, so a ready pod becomes an endpoint at once.
func (b *builder) addServiceControllers(ctx context.Context) {
	core := b.informers.Core().V1()
	slices := b.informers.Discovery().V1().EndpointSlices()

	endpoints := endpoint.NewEndpointController(ctx, core.Pods(), core.Services(), core.Endpoints(), b.client, 0)
	b.add("endpoint", nil, func(ctx context.Context) { endpoints.Run(ctx, workers) })

	endpointSlices := endpointslice.NewController(ctx, core.Pods(), core.Services(), core.Nodes(), slices,
		maxEndpointsPerSlice, b.client, 0)
	b.add("endpointslice", nil, func(ctx context.Context) { endpointSlices.Run(ctx, workers) })

	mirroring := endpointslicemirroring.NewController(ctx, core.Endpoints(), slices, core.Services(),
		maxEndpointsPerSubset, b.client, 0)
	b.add("endpointslicemirroring", nil, func(ctx context.Context) { mirroring.Run(ctx, workers) })

	cidrs := servicecidrs.NewController(ctx, b.informers.Networking().V1().ServiceCIDRs(),
		b.informers.Networking().V1().IPAddresses(), b.client)
	b.add("servicecidr", nil, func(ctx context.Context) { cidrs.Run(ctx, 1) })
}
