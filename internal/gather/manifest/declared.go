package manifest

import (
	"encoding/json"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"minato/internal/gather/manifest/document"
)

// DeclaredObjects returns the valid objects of the files, with their workloads and Secrets. Unlike Objects, it has
// nothing that the files lack, and Services have only the load balancer addresses that are written.
func (s *Set) DeclaredObjects() (objects []runtime.Object) {
	for _, o := range s.objects {
		switch svc, isService := o.typed.(*corev1.Service); {
		case o.typed == nil || o.doc == nil:
		case isService:
			written := *svc
			written.Status = document.DecodeLenient[corev1.Service](o.json).Status
			objects = append(objects, &written)
		default:
			objects = append(objects, o.typed)
		}
	}

	for _, o := range s.declaredSecrets {
		var secret struct {
			corev1.Secret
			SOPS json.RawMessage `json:"sops"` // the values are encrypted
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
