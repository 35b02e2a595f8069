//go:build linux

package agent_test

import (
	"fmt"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
)

// As in a rolling update that is undone: the container of the first agent must not end meanwhile.
func TestAReplacedAgentComesBackWhenTheNewOneDies(t *testing.T) {
	w := newWorld(t)
	w.endpoints(one)
	w.start()
	w.eventually(one)
	w.awaitHealthAndMetrics()
	server := func() string { return netnstest.Run(t, w.node, "ss", "-Hltnp", "sport = :10256") }
	first := server()

	endSecond := w.start()
	poll.OK(t, func() error {
		if now := server(); now == first || strings.Count(now, "pid=") != 1 {
			return fmt.Errorf("health checks are answered by %q", now)
		}
		return nil
	})
	w.endpoints(two)
	w.eventually(two)

	endSecond(unix.SIGKILL)
	w.endpoints(one)
	w.eventually(one)
	w.awaitHealthAndMetrics()
	if got := w.get(nodeAddr + ":10256/livez"); !strings.Contains(got, `"healthy":true`) {
		t.Errorf("health check: %s", got)
	}
}

func TestIngressWorksBesideAnotherProgramAtPort80(t *testing.T) {
	w := newWorld(t)
	w.endpoints(one)
	other, err := w.node.Listen(t.Context(), "tcp", nodeAddr+":80")
	if err != nil {
		t.Fatal(err)
	}
	defer other.Close()
	class := "minato"
	w.api.Set(&networkingv1.IngressClass{ObjectMeta: metav1.ObjectMeta{Name: class},
		Spec: networkingv1.IngressClassSpec{Controller: "minato.io/ingress"}},
		&networkingv1.Ingress{ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: "site"},
			Spec: networkingv1.IngressSpec{IngressClassName: &class,
				Rules: []networkingv1.IngressRule{{Host: "shop.example.com"}}}},
		&corev1.Service{ObjectMeta: metav1.ObjectMeta{Namespace: "kube-system", Name: "minato-ingress"},
			Spec: corev1.ServiceSpec{ClusterIP: "10.96.0.8", Ports: []corev1.ServicePort{{Port: 80}}}})
	w.start("--components", "proxy,ingress")
	poll.OK(t, func() error {
		conn, err := w.node.DialContext(t.Context(), "tcp", nodeAddr+":10080")
		if err == nil {
			conn.Close()
		}
		return err
	})
	if got := w.get(nodeAddr + ":10080/"); !strings.Contains(got, "404") {
		t.Errorf("for an unknown host, the proxy answers %q", got)
	}
}
