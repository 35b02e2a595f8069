package source

import (
	"cmp"
	"errors"
	"fmt"

	"minato/internal/model"
	"minato/internal/source/nginx"
)

// authHeaderMap returns the ConfigMap with the headers for the server of auth-url; the zero value if there is none.
func authHeaderMap(i *model.Ingress) model.ObjectName {
	if a := i.Policy().Access; a != nil && a.External != nil {
		return a.External.HeaderMap
	}
	return model.ObjectName{}
}

// joinAuthHeaders adds the headers of auth-proxy-set-headers. The server may decide by them, so the Ingress is closed
// without them, as in ingress-nginx.
func (w *world) joinAuthHeaders(i *model.Ingress) {
	name := authHeaderMap(i)
	if name == (model.ObjectName{}) {
		return
	}
	found := cmp.Or(w.Headers.known[name], NoHeaders(name, nil))
	headers, err := nginx.AuthHeaders(found.data)
	if found.missing {
		err = errors.New(found.problem)
	}
	if err != nil {
		i.CloseFor(fmt.Sprintf("%sauth-proxy-set-headers (ConfigMap %s: %v)", nginx.Prefix, name, err))
		return
	}
	access, external := *i.Policy().Access, *i.Policy().Access.External
	external.Set = append(headers, external.Set...)
	i.EditPolicy().Access, access.External = &access, &external
}
