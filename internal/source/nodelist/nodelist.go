// Package nodelist defines the node list, in which the controller of a large cluster publishes all Nodes without their
// status reports. Agents read it instead of watching all Nodes; see docs/design/decisions/0016-node-list.md.
//
//	Nodes ──► controller ──► ConfigMap minato-node-list (the Header) ─────┬──► agents
//	                    └──► ConfigMaps minato-node-list-0 to -7 (shards) ┘
//
// The names, the number of shards and the JSON are a protocol between releases. Change Format if an agent of another
// release would misread the list, or would miss a field of model.Node that it needs.
package nodelist

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"

	"minato/internal/model"
)

const (
	// HeaderName is the name of the ConfigMap that holds the Header.
	HeaderName = "minato-node-list"
	// NumShards is the number of ConfigMaps that hold the nodes. A change of a node sends one of them to every agent.
	NumShards = 8
	// Format is the version of the protocol that this release reads and writes.
	Format = 1

	// RenewInterval is how often the controller confirms that the list is current.
	RenewInterval = 30 * time.Second
	// StaleAfter is how long after the last renewal the controller counts as away.
	StaleAfter = 3 * RenewInterval

	headerKey = "header"
	shardKey  = "nodes.json.gz"

	maxShardSize        = 1_000_000 // a ConfigMap holds up to 1 MiB
	maxDecodedShardSize = 16 << 20  // bounds the memory that an agent needs to read a shard
)

// ErrTooLarge means that the nodes of a shard have too many labels for a ConfigMap.
var ErrTooLarge = errors.New("the labels of the Nodes do not fit into a ConfigMap")

// Header says whether agents should use the shards, and who writes them. The zero Header tells agents to watch all
// Nodes.
type Header struct {
	Format    int       `json:"format"`
	Publisher string    `json:"publisher,omitzero"` // its identity in the leader election; only agents of 0.7 read it
	Node      string    `json:"node,omitzero"`      // the node on which the controller runs
	RenewedAt time.Time `json:"renewedAt,omitzero"`
}

// IsActive reports whether the shards are maintained, in a format that this release reads.
func (h Header) IsActive() bool { return h.Format == Format }

// IsStale reports whether the controller has stopped renewing an active list.
func (h Header) IsStale(now time.Time) bool { return h.IsActive() && now.Sub(h.RenewedAt) > StaleAfter }

// EncodeHeader returns a ConfigMap with only the name and the data of the header.
func EncodeHeader(h Header) *corev1.ConfigMap {
	text, _ := json.Marshal(h) // cannot fail for these field types
	configMap := &corev1.ConfigMap{Data: map[string]string{headerKey: string(text)}}
	configMap.Name = HeaderName
	return configMap
}

// DecodeHeader reads the header. It fails for a ConfigMap that the controller has not filled yet.
func DecodeHeader(configMap *corev1.ConfigMap) (Header, error) {
	var h Header
	if err := json.Unmarshal([]byte(configMap.Data[headerKey]), &h); err != nil {
		return Header{}, fmt.Errorf("read ConfigMap %s: %w", configMap.Name, err)
	}
	return h, nil
}

// ShardName returns the name of the ConfigMap that holds a shard.
func ShardName(shard int) string { return fmt.Sprint(HeaderName, "-", shard) }

// Split distributes nodes over the shards, and keeps their order. A node always falls into the same shard.
func Split(nodes []*model.Node) (shards [NumShards][]*model.Node) {
	for _, n := range nodes {
		shard := crc32.ChecksumIEEE([]byte(n.Name)) % NumShards
		shards[shard] = append(shards[shard], n)
	}
	return shards
}

// EncodeShard returns a ConfigMap with only the name and the data of a shard. Equal nodes give equal data, so that
// writing a shard again causes no watch event.
func EncodeShard(shard int, nodes []*model.Node) (*corev1.ConfigMap, error) {
	text, err := json.Marshal(nodes)
	if err != nil {
		return nil, fmt.Errorf("encode the nodes: %w", err)
	}

	var compressed bytes.Buffer
	compressor := gzip.NewWriter(&compressed)
	_, _ = compressor.Write(text) // writing to a buffer cannot fail
	_ = compressor.Close()
	if len(text) > maxDecodedShardSize || compressed.Len() > maxShardSize {
		return nil, ErrTooLarge
	}

	configMap := &corev1.ConfigMap{BinaryData: map[string][]byte{shardKey: compressed.Bytes()}}
	configMap.Name = ShardName(shard)
	return configMap, nil
}

// DecodeShard reads the nodes of a shard. It fails for a ConfigMap that the controller has not filled yet.
func DecodeShard(configMap *corev1.ConfigMap) ([]*model.Node, error) {
	wrapError := func(err error) error { return fmt.Errorf("read ConfigMap %s: %w", configMap.Name, err) }

	decompressor, err := gzip.NewReader(bytes.NewReader(configMap.BinaryData[shardKey]))
	if err != nil {
		return nil, wrapError(err)
	}
	text, err := io.ReadAll(io.LimitReader(decompressor, maxDecodedShardSize))
	if err != nil {
		return nil, wrapError(err)
	}

	var nodes []*model.Node
	if err := json.Unmarshal(text, &nodes); err != nil {
		return nil, wrapError(err)
	}
	if slices.ContainsFunc(nodes, func(n *model.Node) bool { return n == nil || n.Name == "" }) {
		return nil, wrapError(errors.New("a node has no name"))
	}
	return nodes, nil
}
