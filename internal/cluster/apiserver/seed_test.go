package apiserver_test

import (
	"testing"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/test/kit/apiservertest"
)

func TestADeletedDefaultStorageClassDoesNotComeBack(t *testing.T) {
	dir := t.TempDir()
	s := apiservertest.Start(t, dir)
	classes := apiservertest.Client(t, s).StorageV1().StorageClasses()
	if err := classes.Delete(t.Context(), "standard", metav1.DeleteOptions{}); err != nil {
		t.Fatal(err)
	}
	if err := s.Stop(); err != nil {
		t.Fatal(err)
	}
	classes = apiservertest.Client(t, apiservertest.Start(t, dir)).StorageV1().StorageClasses()
	if _, err := classes.Get(t.Context(), "standard", metav1.GetOptions{}); !apierrors.IsNotFound(err) {
		t.Errorf("after a restart: %v", err)
	}
}
