package proxyservice

import (
	"testing"

	discoveryv1 "k8s.io/api/discovery/v1"

	"minato/internal/model"
	"minato/internal/source"
)

func TestHintsAreWrittenAgainOnlyIfTheAPICanStoreThem(t *testing.T) {
	forNode := func(name string) *discoveryv1.EndpointHints {
		return &discoveryv1.EndpointHints{ForNodes: []discoveryv1.ForNode{{Name: name}}}
	}
	sliceWith := func(hints *discoveryv1.EndpointHints) *discoveryv1.EndpointSlice {
		service := model.ServiceName{Namespace: "shop", Name: "grpc"}
		slice := Writer{FieldManager: "test"}.NewSlice(service, "grpc-0", discoveryv1.AddressTypeIPv4)
		slice.Ports = []discoveryv1.EndpointPort{{Name: new("grpc"), Port: new(int32(28000))}}
		slice.Endpoints = []discoveryv1.Endpoint{{Addresses: []string{"10.244.1.5"}, Hints: hints}}
		return slice
	}

	for _, c := range []struct {
		name         string
		stored, want *discoveryv1.EndpointHints
		current      bool
	}{
		{"stored as wanted", forNode("a"), forNode("a"), true},
		{"dropped by an older API server", new(discoveryv1.EndpointHints), forNode("a"), true},
		{"written by an older release", nil, forNode("a"), false},
		{"for another node", forNode("b"), forNode("a"), false},
		{"no longer wanted", forNode("a"), nil, false},
	} {
		stored, _ := source.ConvertEndpointSlice(sliceWith(c.stored))
		if got := IsSliceUpToDate(stored.Slice, sliceWith(c.want)); got != c.current {
			t.Errorf("hints that are %s: Current is %t, want %t", c.name, got, c.current)
		}
	}
}
