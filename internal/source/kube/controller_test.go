package kube

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/kubernetes/fake"
	clienttesting "k8s.io/client-go/testing"

	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/source/nginx"
)

func TestAClassIsClosedIfItsConfigMapMayNotBeRead(t *testing.T) {
	taken := "nginx"
	old := &networkingv1.Ingress{ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: "old"},
		Spec: networkingv1.IngressSpec{IngressClassName: &taken}}
	own := site.DeepCopy()
	delete(own.Annotations, nginx.AnnotationPrefix+"custom-headers") // it must need no ConfigMap itself
	client := fake.NewClientset(node1, namespace, users, class, own, old)
	client.PrependReactor("list", "configmaps", func(clienttesting.Action) (bool, runtime.Object, error) {
		return true, nil, apierrors.NewForbidden(corev1.Resource("configmaps"), "", errors.New("no right"))
	})
	b := start(t, client, func(b *source.Batch) { b.Restrictions.TakeOverClass = taken })
	eventually(t, b, "the Ingresses", func(s *model.Snapshot) bool { return s.IngressesSynced })
	if got := fmt.Sprint(b.Current().Ingress(model.NameOf(old)).Protection()); !strings.Contains(got, "no right") {
		t.Errorf("the Ingress that is taken over has %s", got)
	}
	if !adaMayEnter(b.Current()) {
		t.Error("an Ingress of minato's class is closed too")
	}
}
