package images

import (
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes/fake"
)

func TestOnlyTheAddressOfTheOwnRegistryIsWithdrawn(t *testing.T) {
	users := &corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Namespace: metav1.NamespacePublic,
		Name: registryConfigMapName}}
	for name, tt := range map[string]struct {
		before  []*corev1.ConfigMap
		hosts   []string // of one start after the other
		want    int      // ConfigMaps
		deletes int
	}{
		"its own":          {nil, []string{"localhost:5001", ""}, 0, 1},
		"that of the user": {[]*corev1.ConfigMap{users}, []string{""}, 1, 0},
		"none":             {nil, []string{""}, 0, 0},
	} {
		t.Run(name, func(t *testing.T) {
			client := fake.NewClientset()
			for _, m := range tt.before {
				if _, err := client.CoreV1().ConfigMaps(m.Namespace).Create(t.Context(), m, metav1.CreateOptions{}); err != nil {
					t.Fatal(err)
				}
			}
			for _, host := range tt.hosts {
				all := informers.NewSharedInformerFactory(client, 0)
				known := all.Core().V1().ConfigMaps()
				known.Informer()
				all.Start(t.Context().Done())
				if err := PublishRegistryHost(t.Context(), client, known, host); err != nil {
					t.Fatal(err)
				}
			}
			left, err := client.CoreV1().ConfigMaps(metav1.NamespacePublic).List(t.Context(), metav1.ListOptions{})
			if err != nil || len(left.Items) != tt.want {
				t.Errorf("%d ConfigMaps (%v), want %d", len(left.Items), err, tt.want)
			}
			deletes := 0
			for _, a := range client.Actions() {
				if a.GetVerb() == "delete" {
					deletes++
				}
			}
			if deletes != tt.deletes {
				t.Errorf("%d requests to delete, want %d", deletes, tt.deletes)
			}
		})
	}
}
