package manifest

import (
	"iter"
	"path"
	"strings"

	"minato/internal/model"
)

// ServiceNames yields each StatefulSet in the files with its serviceName, which may be "".
func (s *Set) ServiceNames() iter.Seq2[model.ObjectRef, string] {
	return func(yield func(model.ObjectRef, string) bool) {
		for _, o := range s.objects {
			if o.kind != "StatefulSet" || o.doc == nil || o.rejected || o.workload == nil {
				continue
			}
			if !yield(o.ref(), o.workload.spec.ServiceName) {
				return
			}
		}
	}
}

// ResourceNamedByLabel returns the custom resource that a label such as example.org/cluster=db names by its kind and
// name, or the zero value. Many operators put such a label on the pods that they create.
func (s *Set) ResourceNamedByLabel(namespace, key, value string) model.ObjectRef {
	for _, o := range s.operatorResources[namespace] {
		if o.name == value && strings.EqualFold(o.kind, path.Base(key)) {
			return o.ref()
		}
	}
	return model.ObjectRef{}
}
