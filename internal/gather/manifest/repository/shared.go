package repository

import (
	"bytes"
	"encoding/json"
	"slices"
	"strings"

	"minato/internal/gather/manifest/document"
)

// sharedObject is a Service, Gateway or ReferenceGrant that routes in other roots may refer to.
type sharedObject struct {
	*document.Document
	root *Root
}

// fieldsAffectingReferences returns the fields that decide whether a reference to the object works.
func (o sharedObject) fieldsAffectingReferences() []byte {
	value, _ := o.JSON()
	spec := document.DecodeLenient[objectWithSpec[map[string]json.RawMessage]](value).Spec
	return slices.Concat([]byte("spec"), spec["ports"], spec["externalName"], spec["listeners"], spec["from"], spec["to"])
}

// shareObjects gives each cluster the objects from other roots that its Ingresses and routes may refer to.
func (r *Repository) shareObjects(clusters []*Root) {
	candidates := map[string][]sharedObject{} // Services by namespace; other kinds under ""
	for _, root := range r.roots {
		for _, d := range root.Documents {
			switch h := d.Header(); {
			// never shared, because unrelated examples often all use this namespace
			case d.Namespace() == "" || d.Namespace() == "default":
			case h.Kind == "Service" && h.APIVersion == "v1":
				candidates[d.Namespace()] = append(candidates[d.Namespace()], sharedObject{d, root})
			case (h.Kind == "Gateway" || h.Kind == "ReferenceGrant") && strings.HasPrefix(h.APIVersion, "gateway."):
				candidates[""] = append(candidates[""], sharedObject{d, root})
			}
		}
	}

	for _, c := range clusters {
		// An Ingress needs the Services of its namespace. A route also needs Gateways and ReferenceGrants, whose key is "".
		var wanted []string
		for _, d := range c.Documents {
			if kind := d.Header().Kind; strings.HasSuffix(kind, "Route") {
				wanted = append(wanted, "", d.Namespace())
			} else if kind == "Ingress" && d.Namespace() != "" {
				wanted = append(wanted, d.Namespace())
			}
		}
		slices.Sort(wanted)
		for _, namespace := range slices.Compact(wanted) {
			c.addSharedObjects(candidates[namespace])
		}
	}
}

// addSharedObjects adds candidates to SharedDocuments. It skips objects from roots that conflict with r or target
// another cluster, objects that r defines itself, and objects that different roots define differently.
func (r *Root) addSharedObjects(candidates []sharedObject) {
	// SeparateClusters has built r from exactly one root.
	own := r.mergedRoots[0]
	candidates = slices.DeleteFunc(slices.Clone(candidates), func(o sharedObject) bool {
		return o.root == own || o.root.targetCluster != own.targetCluster || own.ConflictsWith(o.root)
	})

	contents := map[string][]byte{}
	skip := map[string]bool{}
	for _, o := range candidates {
		value := o.fieldsAffectingReferences()
		name := objectID(o.Document)
		skip[name] = skip[name] || (contents[name] != nil && !bytes.Equal(contents[name], value))
		contents[name] = value
	}

	for _, o := range candidates {
		if name := objectID(o.Document); !skip[name] && r.updateConflictIndex()[name] == nil {
			r.SharedDocuments = append(r.SharedDocuments, o.Document)
			skip[name] = true // add each object only once
		}
	}
}

func objectID(d *document.Document) string {
	return d.Header().Kind + "/" + d.Namespace() + "/" + d.Header().Metadata.Name
}
