package source_test

import (
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/yaml"

	"minato/internal/source"
)

func TestARouteIsClosedAndUnsyncedUntilItsProtectionIsRead(t *testing.T) {
	b := source.NewBuilder()
	b.Update(func(batch *source.Batch) {
		for _, in := range source.DefaultInputs() {
			if in.DiffRefs == nil { // the others are read by name, after the lists
				in.StoreAll(batch, nil)
			}
		}
		for _, document := range []string{gatewayClassManifest, gatewayManifest, routeWithFilters(protectionFilter)} {
			object, err := source.ConvertGatewayObject(parseUnstructured(t, document))
			if err != nil {
				t.Fatal(err)
			}
			batch.GatewayAPI[object.Ref.Kind].Set(object)
		}
	})
	expect := func(state string, synced bool) {
		t.Helper()
		if s := b.Current(); routeState(s) != state || s.GatewayAPI.Synced != synced {
			t.Errorf("the route is %s and Synced is %t, want %s and %t", routeState(s), s.GatewayAPI.Synced, state, synced)
		}
	}
	expect("closed", false)

	configMap := source.ConvertGatewayConfigMap(&corev1.ConfigMap{
		ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: "p"},
		Data:       map[string]string{"auth-type": "basic", "auth-secret": "users"},
	})
	b.Update(func(b *source.Batch) { b.GatewayConfigMaps.Set(configMap) })
	expect("closed", false)

	secret := source.ConvertPasswordSecret(&corev1.Secret{
		ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: "users"},
		Data:       map[string][]byte{"auth": []byte("a:{PLAIN}b")},
	})
	b.Update(func(b *source.Batch) { b.PasswordSecrets.Set(secret) })
	expect("protected", true)
}

func parseUnstructured(t *testing.T, document string) *unstructured.Unstructured {
	t.Helper()
	u := new(unstructured.Unstructured)
	if err := yaml.Unmarshal([]byte(document), &u.Object); err != nil {
		t.Fatal(err)
	}
	return u
}
