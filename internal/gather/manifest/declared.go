package manifest

import (
	"encoding/json"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"minato/internal/gather/manifest/document"
)

// DeclaredObjects returns the valid objects in the files, including workloads and unencrypted Secrets. Unlike Objects,
// the result contains no synthetic objects, and each Service has only the status given in its manifest.
func (s *Set) DeclaredObjects() (objects []runtime.Object) {
	for _, o := range s.objects {
		if o.typed == nil || o.doc == nil {
			continue
		}
		svc, isService := o.typed.(*corev1.Service)
		if !isService {
			objects = append(objects, o.typed)
			continue
		}

		declared := *svc
		declared.Status = document.DecodeLenient[corev1.Service](o.json).Status
		objects = append(objects, &declared)
	}

	for _, o := range s.declaredSecrets {
		var secret struct {
			corev1.Secret
			SOPS json.RawMessage `json:"sops"` // present if SOPS has encrypted the values
		}
		if json.Unmarshal(o.json, &secret) != nil || secret.SOPS != nil {
			continue
		}

		if secret.Data == nil {
			secret.Data = map[string][]byte{}
		}
		for key, value := range secret.StringData {
			secret.Data[key] = []byte(value)
		}

		secret.Namespace = o.namespace
		objects = append(objects, &secret.Secret)
	}
	return objects
}
