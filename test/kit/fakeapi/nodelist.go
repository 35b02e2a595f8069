package fakeapi

import (
	"encoding/json"
	"net/http"
	"reflect"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/watch"

	"minato/internal/source/nodelist"
)

// SetEmptyNodeList creates or empties the ConfigMaps of the node list, as applying the chart does.
func (s *Server) SetEmptyNodeList(namespace string) {
	s.Set(&corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: nodelist.HeaderName}})
	for shard := range nodelist.NumShards {
		s.Set(&corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: nodelist.ShardName(shard)}})
	}
}

// patchNodeList replaces the data of an existing ConfigMap. As in the real API, equal data causes no event.
func (s *Server) patchNodeList(w http.ResponseWriter, r *http.Request) {
	patched := new(corev1.ConfigMap)
	if err := json.NewDecoder(r.Body).Decode(patched); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	patched.Namespace, _, _ = strings.Cut(strings.TrimPrefix(r.URL.Path, "/api/v1/namespaces/"), "/")
	key := patched.Namespace + "/" + patched.Name

	s.mu.Lock()
	configMaps := s.resourceOf(patched)
	old, exists := configMaps.objects[key].(*corev1.ConfigMap)
	if exists && !(reflect.DeepEqual(old.Data, patched.Data) && reflect.DeepEqual(old.BinaryData, patched.BinaryData)) {
		configMaps.objects[key] = patched
		s.happened(configMaps, watch.Modified, patched)
	}
	s.mu.Unlock()

	s.get(w, r, configMaps, patched.Name)
}
