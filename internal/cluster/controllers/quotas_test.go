package controllers_test

import (
	"context"
	"fmt"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/test/kit/apiservertest"
)

func TestQuotaStatusFollowsWhatIsThere(t *testing.T) {
	_, client := start(t)
	quota := &corev1.ResourceQuota{ObjectMeta: metav1.ObjectMeta{Name: "q"},
		Spec: corev1.ResourceQuotaSpec{Hard: corev1.ResourceList{
			"pods": resource.MustParse("1"), "count/configmaps": resource.MustParse("9"),
		}}}
	if _, err := client.CoreV1().ResourceQuotas("default").Create(t.Context(), quota, metav1.CreateOptions{}); err != nil {
		t.Fatal(err)
	}
	uses := func(pods, configMaps int64) {
		t.Helper()
		apiservertest.Eventually(t, func(ctx context.Context) string {
			q, err := client.CoreV1().ResourceQuotas("default").Get(ctx, "q", metav1.GetOptions{})
			if err != nil {
				return err.Error()
			}
			used := q.Status.Used
			if p, c := used["pods"], used["count/configmaps"]; len(used) != 2 || p.Value() != pods || c.Value() != configMaps {
				return fmt.Sprintf("used are %v, want %d pods and %d ConfigMaps", used, pods, configMaps)
			}
			return ""
		})
	}
	uses(0, 1) // kube-root-ca.crt
	// The Deployment wants two pods, and its quota allows one.
	if _, err := client.AppsV1().Deployments("default").Create(t.Context(), deployment(2),
		metav1.CreateOptions{}); err != nil {
		t.Fatal(err)
	}
	uses(1, 1)
	apiservertest.Eventually(t, func(ctx context.Context) string {
		d, err := client.AppsV1().Deployments("default").Get(ctx, "web", metav1.GetOptions{})
		if err != nil {
			return err.Error()
		}
		for _, c := range d.Status.Conditions {
			if c.Type == "ReplicaFailure" && c.Status == corev1.ConditionTrue {
				return ""
			}
		}
		return fmt.Sprintf("no condition tells that the quota refuses a pod: %v", d.Status.Conditions)
	})
	if err := client.AppsV1().Deployments("default").Delete(t.Context(), "web", metav1.DeleteOptions{}); err != nil {
		t.Fatal(err)
	}
	uses(0, 1)
}
