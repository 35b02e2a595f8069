package source_test

import (
	"slices"
	"testing"

	"minato/internal/model"
	"minato/internal/source"
)

func TestAViewMarksServicesOnSilentNodes(t *testing.T) {
	b := complete(source.ConvertService(newService("web", "10.96.0.1", "")))
	endpoints := newSlice("web-1", "web", "10.244.1.5", "10.244.2.5")
	for i, node := range []string{"node1", "node2"} {
		endpoints.Endpoints[i].NodeName = &node
	}
	b.Update(func(batch *source.Batch) { batch.EndpointSlices.Set(slice(t, endpoints)) })
	v := source.NewNodeView(b)
	service := func() *model.Service { return v.Current().Service(web("web")) }
	hear := func(node1, node2 model.PeerState) {
		peers := []model.Peer{{NodeName: "node1", State: node1}, {NodeName: "node2", State: node2}}
		v.SetLiveness(model.Liveness{Peers: peers})
	}
	healthy := service()
	hear(model.PeerHealthy, model.PeerHealthy)
	if service() != healthy {
		t.Error("the Service changes though all nodes are heard")
	}
	hear(model.PeerHealthy, model.PeerDead)
	marked := service()
	if !slices.Equal(marked.DeadNodes, []string{"node2"}) {
		t.Errorf("silent are %v", marked.DeadNodes)
	}
	b.Update(func(batch *source.Batch) {
		batch.Services.Set(source.ConvertService(newService("other", "10.96.0.2", "")))
	})
	hear(model.PeerNew, model.PeerDead)
	if service() != marked {
		t.Error("the Service changes though the same node is silent")
	}
	hear(model.PeerHealthy, model.PeerStopped)
	if service() != healthy {
		t.Error("the Service stays marked though only the agent is gone")
	}
}
