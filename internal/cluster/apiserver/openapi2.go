package apiserver

import (
	"crypto/sha256"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"

	restful "github.com/emicklei/go-restful/v3"
	"k8s.io/apiextensions-apiserver/pkg/apihelpers"
	apiextensionsv1 "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1"
	crdlisters "k8s.io/apiextensions-apiserver/pkg/client/listers/apiextensions/v1"
	crdbuilder "k8s.io/apiextensions-apiserver/pkg/controller/openapi/builder"
	"k8s.io/apimachinery/pkg/labels"
	apiopenapi "k8s.io/apiserver/pkg/endpoints/openapi"
	genericapiserver "k8s.io/apiserver/pkg/server"
	"k8s.io/kube-openapi/pkg/builder"
	"k8s.io/kube-openapi/pkg/common/restfuladapter"
	"k8s.io/kube-openapi/pkg/handler"
	"k8s.io/kube-openapi/pkg/validation/spec"
	"k8s.io/kubernetes/pkg/generated/openapi"

	"minato/internal/cluster/apiserver/kubeversion"
)

// openAPIV2Handler serves OpenAPI v2, which is one document for all resources. It caches the protobuf form (about 2
// MB), because kubectl reads that whenever it applies an existing custom resource. The JSON form is not cached.
type openAPIV2Handler struct {
	v3Server *openAPIServer
	services []*restful.WebService
	namer    *apiopenapi.DefinitionNamer
	crds     crdlisters.CustomResourceDefinitionLister

	mu         sync.Mutex // held during a build, so that concurrent requests do not repeat it
	cached     encodedDocument
	cachedETag string
}

func (v *openAPIV2Handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	crds, err := v.crds.List(labels.Everything())
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	tag := openAPIV2ETag(crds)
	w.Header().Set("Etag", tag)
	w.Header().Set("Vary", "Accept")
	if r.Header.Get("If-None-Match") == tag {
		w.WriteHeader(http.StatusNotModified)
		return
	}
	v.document(r, tag, crds).send(w)
}

func (v *openAPIV2Handler) document(
	r *http.Request, tag string, crds []*apiextensionsv1.CustomResourceDefinition,
) encodedDocument {
	v.mu.Lock()
	defer v.mu.Unlock()
	if acceptsProtobuf(r) && tag == v.cachedETag {
		return v.cached
	}
	e := v.v3Server.encode(r, "v2", handler.ToProtoBinary, func() (any, error) { return v.build(crds) })
	if acceptsProtobuf(r) && e.err == nil {
		v.cached = e
		v.cachedETag = tag
	}
	return e
}

// openAPIV2ETag identifies a document by everything that can change it: the release and the custom resources.
func openAPIV2ETag(crds []*apiextensionsv1.CustomResourceDefinition) string {
	versions := []string{kubeversion.Version}
	for _, crd := range crds {
		versions = append(versions, string(crd.UID)+crd.ResourceVersion)
	}
	slices.Sort(versions)
	return fmt.Sprintf(`"%x"`, sha256.Sum256([]byte(strings.Join(versions, " "))))
}

// build merges the document of the built-in resources with one for each served version of an established CRD.
func (v *openAPIV2Handler) build(crds []*apiextensionsv1.CustomResourceDefinition) (*spec.Swagger, error) {
	config := genericapiserver.DefaultOpenAPIConfig(openapi.GetOpenAPIDefinitions, v.namer)
	config.Info.Title = "Kubernetes"
	config.Info.Version = kubeversion.Version
	static, err := builder.BuildOpenAPISpecFromRoutes(restfuladapter.AdaptWebServices(v.services), config)
	if err != nil {
		return nil, err
	}

	static.Definitions = handler.PruneDefaults(static.Definitions)
	options := crdbuilder.Options{V2: true, IncludeSelectableFields: true}
	var custom []*spec.Swagger
	for _, crd := range crds {
		if !apihelpers.IsCRDConditionTrue(crd, apiextensionsv1.Established) {
			continue
		}

		for _, version := range crd.Spec.Versions {
			if !version.Served {
				continue
			}
			doc, err := crdbuilder.BuildOpenAPIV2(crd, version.Name, options)
			if err != nil {
				return nil, err
			}
			doc.Definitions = handler.PruneDefaults(doc.Definitions)
			custom = append(custom, doc)
		}
	}
	return crdbuilder.MergeSpecs(static, custom...)
}
