package controllers_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	nodeutil "k8s.io/component-helpers/node/util"

	"minato/test/kit/apiservertest"
)

func TestANodeStaysReadyWhenTheClockIsSetBack(t *testing.T) {
	s, client := start(t)
	ready := func(name string) bool {
		node, err := client.CoreV1().Nodes().Get(t.Context(), name, metav1.GetOptions{})
		if err != nil {
			t.Fatal(err)
		}
		_, c := nodeutil.GetNodeCondition(&node.Status, corev1.NodeReady)
		return c.Status == corev1.ConditionTrue
	}
	silence := apiservertest.RegisterNode(t, s, "silent")
	apiservertest.RegisterNode(t, s, "early")()
	// The silent Node's heartbeats go on for a while, so its end shows that the other's grace period is over too.
	time.AfterFunc(2*time.Second, silence)
	clock := time.Now()
	apiservertest.Eventually(t, func(ctx context.Context) string {
		clock = clock.Add(-time.Hour) // each time, because the controller may not have seen the last renewal
		patch := fmt.Appendf(nil, `{"spec":{"renewTime":%q}}`, clock.Format(metav1.RFC3339Micro))
		_, err := client.CoordinationV1().Leases(corev1.NamespaceNodeLease).Patch(ctx, "early", types.MergePatchType,
			patch, metav1.PatchOptions{})
		if err != nil {
			t.Fatal(err)
		}
		if ready("silent") {
			return "a Node without heartbeats is ready"
		}
		return ""
	})
	if !ready("early") {
		t.Error("a Node that renews its Lease is not ready")
	}
}
