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
		return a.External.HeadersConfigMap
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

	found := cmp.Or(w.Headers.known[name], MissingHeadersConfigMap(name, nil))
	headers, err := nginx.ParseAuthHeaders(found.data)
	if found.missing {
		err = errors.New(found.problem)
	}
	if err != nil {
		i.FailClosed(fmt.Sprintf("%sauth-proxy-set-headers (ConfigMap %s: %v)", nginx.AnnotationPrefix, name, err))
		return
	}

	access, external := *i.Policy().Access, *i.Policy().Access.External
	external.RequestHeaders = append(headers, external.RequestHeaders...)
	i.EditPolicy().Access = &access
	access.External = &external
}
