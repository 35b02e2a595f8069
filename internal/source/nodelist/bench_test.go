package nodelist

import (
	"fmt"
	"net/netip"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"minato/internal/model"
	"minato/internal/source"
)

// BenchmarkNodeChange measures what an agent does before it plans, when one of 5,000 nodes changes its readiness.
func BenchmarkNodeChange(b *testing.B) {
	nodes := make([]*model.Node, 5000)
	for i := range nodes {
		name, zone := fmt.Sprintf("worker-%05d.cluster.example", i), fmt.Sprint("east-", i%3)
		nodes[i] = &model.Node{Name: name, Zone: zone, Ready: true,
			Addrs:    []netip.Addr{netip.AddrFrom4([4]byte{172, 31, byte(i >> 8), byte(i)})},
			PodCIDRs: []netip.Prefix{netip.PrefixFrom(netip.AddrFrom4([4]byte{10, byte(i >> 8), byte(i), 0}), 24)},
			Labels: map[string]string{corev1.LabelHostname: name, corev1.LabelOSStable: "linux",
				corev1.LabelArchStable: "amd64", corev1.LabelInstanceTypeStable: "large", corev1.LabelTopologyZone: zone,
				corev1.LabelTopologyRegion: "east", "beta.kubernetes.io/os": "linux", "beta.kubernetes.io/arch": "amd64"}}
	}

	view := &View{LocalNode: nodes[0].Name}
	view.SetWatchedNode(nodes[0].Name, nodes[0])
	shards := Split(nodes)
	for i, shard := range shards {
		view.SetShard(i, shard)
	}

	var versions []*corev1.ConfigMap
	for _, ready := range []bool{false, true} {
		shards[0][1].Ready = ready
		configMap, err := EncodeShard(0, shards[0])
		if err != nil {
			b.Fatal(err)
		}
		versions = append(versions, configMap)
	}

	builder := source.NewBuilder()
	store := func() {
		all, _ := view.Nodes()
		builder.Update(func(batch *source.Batch) {
			batch.Services.Replace(nil)
			batch.EndpointSlices.Replace(nil)
			batch.Namespaces.Replace(nil)
			batch.ReplaceNodes(all)
		})
	}
	store()

	for i := 0; b.Loop(); i++ {
		decoded, err := DecodeShard(versions[i%2])
		if err != nil {
			b.Fatal(err)
		}
		view.SetShard(0, decoded)
		store()
	}
	b.ReportMetric(float64(len(versions[0].BinaryData[shardKey])), "shard-bytes")
}
