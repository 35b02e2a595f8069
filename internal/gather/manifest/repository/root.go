package repository

import (
	"bytes"
	"slices"
	"strings"

	"minato/internal/gather/manifest/document"
	"minato/internal/gather/manifest/helm"
	"minato/internal/model"
)

// Root is a group of objects that are deployed together.
type Root struct {
	Name      string // empty if there are only plain manifests
	Documents []*document.Document
	// SharedDocuments holds the Services, Gateways and ReferenceGrants of other roots that this root's Ingresses and
	// routes may refer to. This root does not check them.
	SharedDocuments []*document.Document
	// ExcludedEndpoints holds the Endpoints and EndpointSlices that Argo CD would not deploy.
	ExcludedEndpoints []*document.Document
	Unrendered        []UnrenderedSource
	Problems          []document.Diagnostic

	entryFile       string     // the file that the root starts from
	inputPathIndex  int        // index of the input path that contains it
	targetCluster   string     // name of the target cluster; empty for the local cluster
	mergedRoots     []*Root    // the roots that were merged into this one
	directories     []*Root    // for a group of plain manifests, the content of each directory
	isDirectory     bool       // it is an element of directories
	pendingReleases []deployer // Helm releases among plain manifests that are not rendered yet

	// contentByConflictKey indexes the root's Services, workloads and routes by object ID and by source file. Two roots
	// conflict if their content differs for the same key.
	contentByConflictKey map[string][]byte
	indexedDocumentCount int // number of Documents already indexed in claims
}

// UnrenderedSource is a source of objects that minato did not render, such as a HelmRelease.
type UnrenderedSource struct {
	Name              string // such as "HelmRelease shop/db"
	Namespace         string // target namespace; empty if it is unknown
	Release           string // the Helm release name, which object names probably contain; may be empty
	Values            []byte // its configuration, as JSON
	IsRenderableChart bool   // it is a chart that --helm could render
}

// addDocuments adds plain manifests to the root. Helm releases among them are queued for rendering, and all other
// deployers are recorded as unrendered. origin is nil if Helm is disabled.
func (r *Root) addDocuments(origin *deployerFile, documents []*document.Document) {
	for _, d := range documents {
		deployers, isDeployer := parseDeployers(d, origin)
		if !isDeployer {
			r.Documents = append(r.Documents, d)
		}
		for _, dep := range deployers {
			if dep.chart != nil && origin != nil {
				r.pendingReleases = append(r.pendingReleases, dep)
			} else {
				dep.IsRenderableChart = dep.chart != nil
				r.recordUnrendered(dep)
			}
		}
	}
}

func (r *Root) recordExcludedByArgo(d *document.Document) {
	r.ExcludedEndpoints = append(r.ExcludedEndpoints, d)
	r.Problems = append(r.Problems, d.NewWarning(model.NotDeployed, "kind",
		"Argo CD 3 does not deploy this kind by default; remove it from resource.exclusions in the ConfigMap argocd-cm"))
}

func (r *Root) recordUnrendered(d deployer) {
	r.Unrendered = append(r.Unrendered, d.UnrenderedSource)
	if d.chart != nil {
		r.Problems = append(r.Problems, helm.Release{Title: d.Name, Source: d.doc}.UnrenderedWarning())
		return
	}
	r.Problems = append(r.Problems, document.Diagnostic{
		Position: d.doc.Locate(""),
		Warning:  true,
		Reason:   d.Name + ": it deploys something that is not in the files, or that minato cannot render",
	})
}

func (r *Root) merge(other *Root) {
	r.Documents = append(r.Documents, other.Documents...)
	r.Unrendered = append(r.Unrendered, other.Unrendered...)
	r.Problems = append(r.Problems, other.Problems...)
	r.ExcludedEndpoints = append(r.ExcludedEndpoints, other.ExcludedEndpoints...)
	r.pendingReleases = append(r.pendingReleases, other.pendingReleases...)
}

// ConflictsWith reports whether two roots are alternatives that cannot be deployed together, such as two overlays of
// the same base.
func (r *Root) ConflictsWith(other *Root) bool {
	// newCluster adds the same plain manifests to every merged root, so compare only the roots that were merged.
	if r.mergedRoots != nil && other.mergedRoots != nil {
		return slices.ContainsFunc(r.mergedRoots, func(member *Root) bool {
			return slices.ContainsFunc(other.mergedRoots, member.ConflictsWith)
		})
	}

	for _, a := range other.pendingReleases {
		for _, b := range r.pendingReleases {
			if a.Release == b.Release && a.Namespace == b.Namespace {
				return true
			}
		}
	}

	claims := r.updateConflictIndex()
	for key, otherContent := range other.updateConflictIndex() {
		if content, ok := claims[key]; ok && !bytes.Equal(content, otherContent) {
			return true
		}
	}
	return false
}

// conflictKinds lists the kinds, in addition to routes, that decide whether two roots conflict.
var conflictKinds = []string{"Service", "Ingress", "Gateway", "Deployment", "StatefulSet", "DaemonSet"}

// updateConflictIndex adds the documents that are new since the last call to r.contentByConflictKey, and returns that
// map.
func (r *Root) updateConflictIndex() map[string][]byte {
	if r.contentByConflictKey == nil {
		r.contentByConflictKey = map[string][]byte{}
	}

	for ; r.indexedDocumentCount < len(r.Documents); r.indexedDocumentCount++ {
		d := r.Documents[r.indexedDocumentCount]
		h := d.Header()
		if strings.HasSuffix(h.Kind, "Route") || slices.Contains(conflictKinds, h.Kind) {
			value, _ := d.JSON()
			r.contentByConflictKey[objectID(d)] = value
			// Also record which kustomize run rendered the source file. This makes two overlays of the same base conflict, even
			// if they use different namespaces.
			if file, run := d.Origin(); run != "" {
				r.contentByConflictKey[h.Kind+" in "+file] = []byte(run)
			}
		}
	}
	return r.contentByConflictKey
}
