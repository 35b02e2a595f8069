// Package nodepublisher writes the node list, which the agents of a large cluster read instead of watching all Nodes.
// It runs in the controller while that is the leader. Package source/nodelist defines the list.
package nodepublisher

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/source/nodelist"
	"minato/internal/statuswriter"
)

const (
	// minPublishInterval merges the changes of a burst, because each write goes to every agent.
	minPublishInterval = 500 * time.Millisecond
	retryDelay         = 2 * time.Second
	publishTimeout     = 20 * time.Second
)

// Publisher keeps the node list current. It only patches the ConfigMaps, which the chart creates.
type Publisher struct {
	statuswriter.API
	Builder   *source.Builder
	Namespace string
	Identity  string // in the leader election
	NodeName  string // the node on which this process runs

	shards    [nodelist.NumShards][]*model.Node // as last written
	header    nodelist.Header                   // as last written
	renewedAt time.Time                         // when all ConfigMaps were last written
	lastError string
}

// Run publishes the Nodes until ctx is canceled, and then returns nil.
func (p *Publisher) Run(ctx context.Context) error {
	last := model.EmptySnapshot()
	var notBefore time.Time

	return p.WatchSnapshots(ctx, nil, func(s *model.Snapshot, due bool) time.Duration {
		// Snapshots lack the labels that nothing selects on. Those are published with the next renewal, or when the
		// configuration of load balancers changes.
		changed := len(model.Diff(last, s).NodeChanges) > 0 || last.LoadBalancing != s.LoadBalancing
		last = s
		if !changed && !due {
			return 0
		}
		if wait := time.Until(notBefore); wait > 0 {
			return wait
		}

		if err := p.Publish(ctx, time.Now()); err != nil {
			notBefore = time.Now().Add(delayAfter(err))
			return time.Until(notBefore)
		}
		notBefore = time.Now().Add(minPublishInterval)
		return max(nodelist.RenewInterval-time.Since(p.renewedAt), minPublishInterval)
	})
}

// delayAfter returns how long to wait after an error. It is longer for errors that need an administrator, such as a
// missing permission or a deleted ConfigMap.
func delayAfter(err error) time.Duration {
	if apierrors.IsForbidden(err) || apierrors.IsNotFound(err) || errors.Is(err, nodelist.ErrTooLarge) {
		return nodelist.RenewInterval
	}
	return retryDelay
}

// Publish writes the ConfigMaps that have changed. If a renewal is due, it writes all of them, which also restores
// those that someone has emptied or edited.
func (p *Publisher) Publish(ctx context.Context, now time.Time) error {
	ctx, cancel := context.WithTimeout(ctx, publishTimeout)
	defer cancel()

	var nodes []*model.Node
	p.Builder.Update(func(b *source.Batch) { nodes = b.Nodes.Sorted() })
	isLarge := len(nodes) > model.MaxSmallClusterNodes
	renew := now.Sub(p.renewedAt) >= nodelist.RenewInterval

	// Write the shards before the header, so that agents never switch to an outdated list.
	var header nodelist.Header
	var shardErr error
	if isLarge {
		shardErr = p.writeShards(ctx, nodes, renew || !p.header.IsActive())
	}

	switch {
	case errors.Is(shardErr, nodelist.ErrTooLarge) || apierrors.IsNotFound(shardErr):
		// This may last, so tell the agents to watch all Nodes.
	case shardErr != nil:
		p.logError(shardErr)
		return shardErr
	case isLarge:
		header = nodelist.Header{Format: nodelist.Format, Publisher: p.Identity, Node: p.NodeName, RenewedAt: now.UTC()}
	}

	if renew || header.IsActive() != p.header.IsActive() {
		if err := p.patch(ctx, nodelist.EncodeHeader(header)); err != nil {
			if isLarge { // a small cluster works without the ConfigMaps
				p.logError(err)
			}
			return err
		}
		p.header = header
		p.renewedAt = now
	}

	p.logError(shardErr)
	return shardErr
}

// writeShards writes the shards whose nodes have changed, or all shards.
func (p *Publisher) writeShards(ctx context.Context, nodes []*model.Node, all bool) error {
	for i, shard := range nodelist.Split(nodes) {
		if !all && slices.Equal(shard, p.shards[i]) { // an unchanged Node keeps its pointer
			continue
		}

		configMap, err := nodelist.EncodeShard(i, shard)
		if err != nil {
			return err
		}
		if err := p.patch(ctx, configMap); err != nil {
			return err
		}
		p.shards[i] = shard
	}
	return nil
}

// patch writes the data of a ConfigMap, and keeps the labels and annotations that Helm has set.
func (p *Publisher) patch(ctx context.Context, configMap *corev1.ConfigMap) error {
	body, err := json.Marshal(configMap)
	if err == nil {
		configMaps := p.Client.CoreV1().ConfigMaps(p.Namespace)
		_, err = configMaps.Patch(ctx, configMap.Name, types.MergePatchType, body, metav1.PatchOptions{})
	}
	if err != nil {
		return fmt.Errorf("write ConfigMap %s/%s: %w", p.Namespace, configMap.Name, err)
	}
	return nil
}

// logError logs err, unless it is nil or the same as last time.
func (p *Publisher) logError(err error) {
	text := ""
	if err != nil {
		text = err.Error()
	}
	if text != "" && text != p.lastError {
		p.Log.Warn("cannot publish the node list; trying again", "error", err)
	}
	p.lastError = text
}
