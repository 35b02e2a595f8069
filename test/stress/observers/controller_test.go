//go:build linux

package observers_test

import (
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/source/nodelist"
)

// startController starts minato-controller, after creating the ConfigMaps of the node list as the chart does. It runs
// on the LAN's machine, so that it survives every failure.
func (c *cluster) startController() {
	names := []string{nodelist.HeaderName}
	for shard := range nodelist.NumShards {
		names = append(names, nodelist.ShardName(shard))
	}
	for _, name := range names {
		empty := &corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Name: name}}
		_, err := c.client.CoreV1().ConfigMaps(namespace).Create(c.t.Context(), empty, metav1.CreateOptions{})
		c.must(err)
	}

	c.commonArgs = []string{"--controller-dir", c.t.TempDir()}
	c.startProcess(&node{name: nodeName(0), ns: c.lan.NS, dir: c.t.TempDir()}, "--workload=controller")
}

// wantNodeList fails unless the controller has published the Nodes.
func (c *cluster) wantNodeList() {
	c.t.Helper()
	configMap, err := c.client.CoreV1().ConfigMaps(namespace).Get(c.t.Context(), nodelist.HeaderName, metav1.GetOptions{})
	c.must(err)

	header, err := nodelist.DecodeHeader(configMap)
	if err != nil || !header.IsActive() {
		c.t.Fatalf("the node list is not in use: %+v, %v", header, err)
	}
}

// reportStatuses updates the status of each Node every five minutes, as its kubelet would, until the test ends.
func (c *cluster) reportStatuses(numNodes int) {
	ctx := c.t.Context()
	var reporting sync.WaitGroup
	c.t.Cleanup(reporting.Wait)
	reporting.Go(func() {
		ticker := time.NewTicker(5 * time.Minute / time.Duration(numNodes))
		defer ticker.Stop()

		for i := 0; ; i = (i + 1) % numNodes {
			select {
			case <-ctx.Done():
				return
			case now := <-ticker.C:
				report := `{"status":{"conditions":[{"type":"Ready","lastHeartbeatTime":"` + now.Format(time.RFC3339) + `"}]}}`
				_, err := c.client.CoreV1().Nodes().PatchStatus(ctx, nodeName(i), []byte(report))
				if err != nil && ctx.Err() == nil {
					c.t.Errorf("report the status of %s: %v", nodeName(i), err)
				}
			}
		}
	})
}
