package nodelist

import (
	"bytes"
	"compress/gzip"
	"net/netip"
	"reflect"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"minato/internal/model"
)

func shardWith(text string) *corev1.ConfigMap {
	var compressed bytes.Buffer
	compressor := gzip.NewWriter(&compressed)
	compressor.Write([]byte(text))
	compressor.Close()
	return &corev1.ConfigMap{BinaryData: map[string][]byte{"nodes.json.gz": compressed.Bytes()}}
}

// Agents and controllers of different releases share the list. If this test has to change, so does Format.
func TestFormat1(t *testing.T) {
	header, err := DecodeHeader(&corev1.ConfigMap{Data: map[string]string{
		"header": `{"format":1,"publisher":"pod","node":"a","renewedAt":"2027-01-01T00:00:00Z"}`}})
	wantHeader := Header{Format: Format, Publisher: "pod", Node: "a", RenewedAt: time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)}
	if header != wantHeader {
		t.Errorf("the header is %+v, %v", header, err)
	}

	nodes, err := DecodeShard(shardWith(`[{"Name":"a","Addrs":["192.0.2.1"],"External":["2001:db8::1"],
		"PodCIDRs":["10.244.1.0/24"],"Zone":"z","Labels":{"k":"v"},"Ready":true,"Unknown":true,"NoLoadBalancers":true,
		"NoNetwork":true,"Leaving":true}]`))
	want := &model.Node{Name: "a", Addrs: []netip.Addr{netip.MustParseAddr("192.0.2.1")},
		ExternalAddrs: []netip.Addr{netip.MustParseAddr("2001:db8::1")},
		PodCIDRs:      []netip.Prefix{netip.MustParsePrefix("10.244.1.0/24")}, Zone: "z", Labels: map[string]string{"k": "v"},
		Ready: true, ReadyUnknown: true, ExcludedFromLoadBalancers: true, NetworkUnavailable: true, Terminating: true}
	if !reflect.DeepEqual(nodes, []*model.Node{want}) {
		t.Errorf("the nodes are %+v, %v", nodes, err)
	}

	if shards := Split(nodes); len(shards) != 8 || len(shards[3]) != 1 {
		t.Errorf("the shards are %v", shards)
	}
}

func TestABrokenShardIsRejected(t *testing.T) {
	truncated := shardWith(`[{"Name":"a"}]`)
	truncated.BinaryData[shardKey] = truncated.BinaryData[shardKey][:len(truncated.BinaryData[shardKey])-1]

	for name, configMap := range map[string]*corev1.ConfigMap{
		"empty":      {},
		"truncated":  truncated,
		"no JSON":    shardWith("nodes"),
		"null":       shardWith("[null]"),
		"no name":    shardWith("[{}]"),
		"a wrong IP": shardWith(`[{"Name":"a","Addrs":["x"]}]`),
		"too large":  shardWith("[" + string(bytes.Repeat([]byte(" "), maxDecodedShardSize)) + "]"),
	} {
		if nodes, err := DecodeShard(configMap); err == nil {
			t.Errorf("%s: got %v", name, nodes)
		}
	}
}
