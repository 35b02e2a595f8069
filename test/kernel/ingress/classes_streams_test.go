//go:build linux

package ingress_test

import (
	"fmt"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

func TestTheServiceOfAClassHasThePortsOfItsStreams(t *testing.T) {
	streams := func(namespace, service string) *corev1.ConfigMap {
		return &corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: "tcp"},
			Data: map[string]string{"22": "default/" + service + ":8080"}}
	}
	w := newWorldWith(t, settings("nginx,inner", "nginx:--tcp-services-configmap=a/tcp", "inner:--tcp-services-configmap=b/tcp"),
		streams("a", "public"), streams("b", "private"))
	w.serve("public", 1)
	w.serve("private", 1)
	ports := func(class string) func() string {
		return func() string {
			var all []string
			for _, p := range w.front(class).Spec.Ports {
				all = append(all, fmt.Sprint(p.Name, ":", p.Port))
			}
			return fmt.Sprint(all)
		}
	}
	for class, want := range map[string]string{"": "200 public", "inner": "200 private"} {
		w.eventually("[http:80 https:443 tcp-22:22]", ports(class))
		w.eventually(want, func() string { return w.answer(visit{port: w.endpoints(class)["tcp-22"], host: "any"})() })
	}
	if err := w.api.CoreV1().ConfigMaps("b").Delete(t.Context(), "tcp", metav1.DeleteOptions{}); err != nil {
		t.Fatal(err)
	}
	w.eventually("[http:80 https:443]", ports("inner"))
}
