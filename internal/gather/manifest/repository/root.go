package repository

import (
	"bytes"
	"slices"
	"strings"

	"minato/internal/gather/manifest/document"
	"minato/internal/gather/manifest/helm"
	"minato/internal/model"
)

// Root is what is deployed together.
type Root struct {
	Name      string // empty if there are only plain manifests
	Documents []*document.Document
	// SharedDocuments are objects of other roots that the Documents may refer to. Their own roots check them.
	SharedDocuments []*document.Document
	// ExcludedEndpoints are the endpoints that Argo CD does not deploy.
	ExcludedEndpoints []*document.Document
	Unrendered        []UnrenderedSource
	Problems          []document.Diagnostic

	entryFile       string     // the file that it starts at
	pathIndex       int        // the index of the path that it was found in
	cluster         string     // that it is deployed to; empty for the usual one
	members         []*Root    // of a cluster
	pendingReleases []deployer // of plain manifests, whose charts wait for Helm

	// claims maps the names and the origins of its Services, workloads and routes to their content.
	claims       map[string][]byte
	claimedCount int // the number of Documents that claims has
}

// UnrenderedSource is something that deploys objects which are not in the files, such as a HelmRelease.
type UnrenderedSource struct {
	Name              string // such as "HelmRelease shop/db"
	Namespace         string // of its objects; empty if they may be in any namespace
	Release           string // the word that their names are likely to have; may be empty
	Values            []byte // its settings
	IsRenderableChart bool   // Helm could render it, and was not asked to
}

// addDocuments adds documents of whose deployers only the charts can be followed. at is nil without Helm.
func (r *Root) addDocuments(origin *location, documents []*document.Document) {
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

func (r *Root) recordExcluded(d *document.Document) {
	r.ExcludedEndpoints, r.Problems = append(r.ExcludedEndpoints, d), append(r.Problems,
		d.NewWarning(model.NotDeployed, "kind",
			"Argo CD 3 does not deploy this kind by default; remove it from resource.exclusions in the ConfigMap argocd-cm"))
}

func (r *Root) recordUnrendered(d deployer) {
	r.Unrendered = append(r.Unrendered, d.UnrenderedSource)
	if d.chart != nil {
		r.Problems = append(r.Problems, helm.Release{Title: d.Name, Source: d.doc}.UnrenderedProblem())
		return
	}
	r.Problems = append(r.Problems, document.Diagnostic{
		Position: d.doc.Locate(""),
		Warning:  true,
		Reason:   d.Name + ": it deploys something that is not in the files, or that minato cannot render",
	})
}

func (r *Root) merge(other *Root) {
	r.Documents, r.Unrendered = append(r.Documents, other.Documents...), append(r.Unrendered, other.Unrendered...)
	r.Problems, r.ExcludedEndpoints = append(r.Problems, other.Problems...), append(r.ExcludedEndpoints,
		other.ExcludedEndpoints...)
	r.pendingReleases = append(r.pendingReleases, other.pendingReleases...)
}

// ConflictsWith reports whether two roots are alternatives, such as the overlays of one base.
func (r *Root) ConflictsWith(other *Root) bool {
	if r.members != nil && other.members != nil { // the plain manifests of clusters are the same
		return slices.ContainsFunc(r.members, func(own *Root) bool {
			return slices.ContainsFunc(other.members, own.ConflictsWith)
		})
	}

	for _, a := range other.pendingReleases {
		if slices.ContainsFunc(r.pendingReleases, func(b deployer) bool {
			return a.Release == b.Release && a.Namespace == b.Namespace
		}) {
			return true
		}
	}

	own := r.updateClaims()
	for name, value := range other.updateClaims() {
		if first, both := own[name]; both && !bytes.Equal(first, value) {
			return true
		}
	}
	return false
}

func (r *Root) updateClaims() map[string][]byte {
	if r.claims == nil {
		r.claims = map[string][]byte{}
	}

	for ; r.claimedCount < len(r.Documents); r.claimedCount++ {
		d := r.Documents[r.claimedCount]
		h := d.Header()
		if strings.HasSuffix(h.Kind, "Route") || slices.Contains([]string{"Service", "Ingress", "Gateway", "Deployment",
			"StatefulSet", "DaemonSet"}, h.Kind) {
			value, _ := d.JSON()
			r.claims[objectID(d)] = value
			if file, run := d.Origin(); run != "" { // two overlays may put one base into different namespaces
				r.claims[h.Kind+" in "+file] = []byte(run)
			}
		}
	}
	return r.claims
}
