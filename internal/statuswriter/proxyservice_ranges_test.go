package statuswriter

import (
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/model"
	"minato/test/kit/poll"
)

func TestSourceRangesOutliveTheLastIngress(t *testing.T) {
	w := newIngressWorld(t)
	w.create(newAPIIngress("site", "minato"))
	poll.Until(w.t, "the endpoints", func() bool { return w.endpoints() == "node1=172.30.0.11 node2=172.30.0.12" })
	services := w.client.CoreV1().Services(ProxyService.Namespace)
	svc, err := services.Get(t.Context(), ProxyService.Name, metav1.GetOptions{})
	if err != nil {
		t.Fatal(err)
	}
	svc.Spec.LoadBalancerSourceRanges = []string{"192.0.2.0/24"}
	if _, err := services.Update(t.Context(), svc, metav1.UpdateOptions{}); err != nil {
		t.Fatal(err)
	}
	poll.Until(w.t, "the ranges", func() bool {
		s := w.builder.Current().Service(ProxyService)
		return s != nil && len(s.SourceRanges) > 0
	})
	err = w.client.NetworkingV1().Ingresses("default").Delete(t.Context(), "site", metav1.DeleteOptions{})
	if err != nil {
		t.Fatal(err)
	}
	poll.Until(w.t, "the Ingress to go", func() bool {
		return w.builder.Current().Ingress(model.IngressName{Namespace: "default", Name: "site"}) == nil
	})
	w.proxies.set("node2", false)
	w.changed.Notify()
	poll.Until(w.t, "the next round", func() bool { return w.endpoints() != "node1=172.30.0.11 node2=172.30.0.12" })
	if _, err := services.Get(t.Context(), ProxyService.Name, metav1.GetOptions{}); err != nil {
		t.Error(err)
	}
}
