package apiserver_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/cluster/apiserver"
	"minato/test/kit/apiservertest"
)

func TestNodePortsAreRepairedWithoutWrites(t *testing.T) {
	apiserver.RepairPortsEvery(t, 300*time.Millisecond)
	s := apiservertest.Start(t, t.TempDir())
	services := apiservertest.Client(t, s).CoreV1().Services("default")
	create := func(name string, port int32, dryRun ...string) error {
		_, err := services.Create(t.Context(), &corev1.Service{ObjectMeta: metav1.ObjectMeta{Name: name},
			Spec: corev1.ServiceSpec{Type: corev1.ServiceTypeNodePort,
				Ports: []corev1.ServicePort{{Port: 80, NodePort: port}}}}, metav1.CreateOptions{DryRun: dryRun})
		return err
	}
	revision := func() string {
		list, err := services.List(t.Context(), metav1.ListOptions{})
		if err != nil {
			t.Fatal(err)
		}
		return list.ResourceVersion
	}
	const used, leaked = 30001, 30002
	leakAndAwaitRepair := func() {
		if err := s.PortAllocator().Allocate(leaked); err != nil {
			t.Fatal(err)
		}
		apiservertest.Eventually(t, func(context.Context) string {
			if err := create("new", leaked, metav1.DryRunAll); err != nil {
				return fmt.Sprint("the leaked port is not free: ", err)
			}
			return ""
		})
		if create("new", used, metav1.DryRunAll) == nil {
			t.Fatal("the port of a Service was released")
		}
	}
	if err := create("web", used); err != nil {
		t.Fatal(err)
	}
	leakAndAwaitRepair()

	before := revision() // the writes of the start are over now
	leakAndAwaitRepair()
	if after := revision(); after != before {
		t.Errorf("some rounds of repair moved the store from revision %s to %s", before, after)
	}

	if err := s.PortAllocator().Release(used); err != nil {
		t.Fatal(err)
	}
	apiservertest.Eventually(t, func(context.Context) string {
		if create("new", used, metav1.DryRunAll) == nil {
			return "the port of a Service can be given out again"
		}
		return ""
	})
}
