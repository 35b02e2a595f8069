package apiserver

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"

	apiextensionsv1 "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1"
	crdlisters "k8s.io/apiextensions-apiserver/pkg/client/listers/apiextensions/v1"
	crdbuilder "k8s.io/apiextensions-apiserver/pkg/controller/openapi/builder"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/kube-openapi/pkg/spec3"

	"minato/internal/cluster/apiserver/kubeversion"
)

// crdDocuments returns the OpenAPI v3 documents of custom resources, by path.
func crdDocuments(lister crdlisters.CustomResourceDefinitionLister) map[string]openAPIDocument {
	crds, _ := lister.List(labels.Everything()) // a lister has no errors
	type groupVersion struct{ group, version string }
	crdsByVersion := map[groupVersion]map[string]*apiextensionsv1.CustomResourceDefinition{}
	for _, crd := range crds {
		for _, v := range crd.Spec.Versions {
			gv := groupVersion{crd.Spec.Group, v.Name}
			if isEstablishedVersion(crd, v.Name) {
				if crdsByVersion[gv] == nil {
					crdsByVersion[gv] = map[string]*apiextensionsv1.CustomResourceDefinition{}
				}
				crdsByVersion[gv][crd.Name] = crd
			}
		}
	}

	// Sort the CRDs of each group version by name, so that the document's hash is stable.
	all := map[string]openAPIDocument{}
	for gv, crdsByName := range crdsByVersion {
		var sorted []*apiextensionsv1.CustomResourceDefinition
		for _, name := range slices.Sorted(maps.Keys(crdsByName)) {
			sorted = append(sorted, crdsByName[name])
		}
		all["apis/"+gv.group+"/"+gv.version] = crdDocument(sorted, gv.version)
	}
	return all
}

// crdDocument returns the document of one version of the CRDs of a group.
func crdDocument(crds []*apiextensionsv1.CustomResourceDefinition, version string) openAPIDocument {
	h := sha256.New()
	fmt.Fprintln(h, kubeversion.Version)
	for _, crd := range crds {
		fmt.Fprintln(h, crd.UID, crd.ResourceVersion)
	}

	return openAPIDocument{
		hash: fmt.Sprintf("%X", h.Sum(nil)),
		build: func() (*spec3.OpenAPI, error) {
			var parts []*spec3.OpenAPI
			for _, crd := range crds {
				part, err := crdbuilder.BuildOpenAPIV3(crd, version, crdbuilder.Options{IncludeSelectableFields: true})
				if err != nil {
					return nil, err
				}
				parts = append(parts, part)
			}
			return crdbuilder.MergeSpecsV3(parts...)
		},
	}
}
