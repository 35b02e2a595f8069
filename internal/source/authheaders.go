package source

import (
	"cmp"
	"errors"
	"fmt"

	"minato/internal/model"
	"minato/internal/source/nginx"
)

// authHeadersConfigMap returns the ConfigMap with the headers for the server of auth-url; the zero value if there is none.
func authHeadersConfigMap(ing *model.Ingress) model.ObjectName {
	if a := ing.Policy().Access; a != nil && a.External != nil {
		return a.External.HeadersConfigMap
	}
	return model.ObjectName{}
}

// joinAuthHeaders adds the headers of auth-proxy-set-headers. The server may decide by them, so the Ingress is closed
// without them, as in ingress-nginx.
func (j *joiner) joinAuthHeaders(ing *model.Ingress) {
	name := authHeadersConfigMap(ing)
	if name == (model.ObjectName{}) {
		return
	}

	found := cmp.Or(j.Headers.byName[name], MissingHeadersConfigMap(name, nil))
	headers, err := nginx.ParseAuthHeaders(found.data)
	if found.missing {
		err = errors.New(found.problem)
	}
	if err != nil {
		ing.FailClosed(fmt.Sprintf("%sauth-proxy-set-headers (ConfigMap %s: %v)", nginx.AnnotationPrefix, name, err))
		return
	}

	access, external := *ing.Policy().Access, *ing.Policy().Access.External
	external.RequestHeaders = append(headers, external.RequestHeaders...)
	ing.EditPolicy().Access = &access
	access.External = &external
}
