package repository

import (
	"bytes"
	"encoding/json"
	"slices"
	"strings"

	"minato/internal/gather/manifest/document"
)

// offer is a Service, a Gateway or a ReferenceGrant that the routes of other roots may name.
type offer struct {
	*document.Document
	root *Root
}

// terms returns the fields that decide whether a reference to the object works.
func (o offer) terms() []byte {
	value, _ := o.JSON()
	spec := document.DecodeLenient[withSpec[map[string]json.RawMessage]](value).Spec
	return slices.Concat([]byte("spec"), spec["ports"], spec["externalName"], spec["listeners"], spec["from"], spec["to"])
}

// lend gives each cluster the objects of the other roots that its Ingresses and routes may name.
func (r *Repository) lend(clusters []*Root) {
	offers := map[string][]offer{} // Services by their namespace, the others under ""
	for _, root := range r.roots {
		for _, d := range root.Documents {
			switch h := d.Header(); {
			case d.Namespace() == "" || d.Namespace() == "default": // unrelated examples meet there
			case h.Kind == "Service" && h.APIVersion == "v1":
				offers[d.Namespace()] = append(offers[d.Namespace()], offer{d, root})
			case (h.Kind == "Gateway" || h.Kind == "ReferenceGrant") && strings.HasPrefix(h.APIVersion, "gateway."):
				offers[""] = append(offers[""], offer{d, root})
			}
		}
	}

	for _, c := range clusters {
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
			c.borrow(offers[namespace])
		}
	}
}

// borrow takes the objects that are from neither an alternative nor another cluster, and on which the other roots
// agree.
func (r *Root) borrow(offers []offer) {
	own := r.members[0]
	offers = slices.DeleteFunc(slices.Clone(offers), func(o offer) bool {
		return o.root == own || o.root.cluster != own.cluster || own.ConflictsWith(o.root)
	})

	contents := map[string][]byte{}
	disputed := map[string]bool{}
	for _, o := range offers {
		value := o.terms()
		name := nameOf(o.Document)
		disputed[name] = disputed[name] || (contents[name] != nil && !bytes.Equal(contents[name], value))
		contents[name] = value
	}

	for _, o := range offers {
		if name := nameOf(o.Document); !disputed[name] && r.allClaims()[name] == nil {
			r.SharedDocuments, disputed[name] = append(r.SharedDocuments, o.Document), true
		}
	}
}

func nameOf(d *document.Document) string {
	return d.Header().Kind + "/" + d.Namespace() + "/" + d.Header().Metadata.Name
}
