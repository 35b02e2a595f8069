package source_test

import (
	"maps"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/source"
	"minato/internal/source/metallb"
)

func TestOnlyLabelsThatSelectNodesAreInSnapshots(t *testing.T) {
	b := complete()
	label := func(labels map[string]string) {
		b.Update(func(batch *source.Batch) {
			batch.Nodes.Set(source.ConvertNode(&corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: "node1", Labels: labels}}))
		})
	}
	advertise := func(selector ...metav1.LabelSelector) {
		var o metallb.L2Advertisement
		o.Namespace, o.Name, o.Spec.NodeSelectors = metallb.PoolConfigNamespace, "lan", selector
		a := metallb.ConvertL2Advertisement(&o)
		b.Update(func(batch *source.Batch) { batch.L2Advertisements.Set(a) })
	}
	expect := func(when string, want map[string]string) {
		t.Helper()
		if got := b.Current().NodeByName("node1").Labels; !maps.Equal(got, want) {
			t.Errorf("%s, the labels are %v, want %v", when, got, want)
		}
	}
	label(map[string]string{"rack": "a", "other": "1"})
	before := b.Current()
	if label(map[string]string{"rack": "b"}); b.Current() != before {
		t.Error("there is a new snapshot for a label that selects nothing")
	}
	advertise(metav1.LabelSelector{MatchLabels: map[string]string{"rack": "b"}})
	expect("with an advertisement", map[string]string{"rack": "b"})
	label(map[string]string{"rack": "a", "other": "2"})
	expect("after a change", map[string]string{"rack": "a"})
	advertise()
	expect("without a selector", nil)
}

func TestTheLabelsOfANamespaceAreNotInSnapshots(t *testing.T) {
	b := complete()
	b.Update(func(batch *source.Batch) { batch.Namespaces.Set(source.Namespace{Name: "shop"}) })
	before := b.Current()
	b.Update(func(batch *source.Batch) {
		batch.Namespaces.Set(source.Namespace{Name: "shop", Labels: map[string]string{"team": "a"}})
	})
	if b.Current() != before {
		t.Error("there is a new snapshot for a label that selects nothing")
	}
}
