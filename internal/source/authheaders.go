package source

import (
	"cmp"
	"errors"
	"fmt"

	"minato/internal/model"
	"minato/internal/source/nginx"
)

// authHeadersConfigMap returns the name of the ConfigMap with the headers that an Ingress sends to its external
// authentication server (auth-url). It returns the zero name if there is none.
func authHeadersConfigMap(ing *model.Ingress) model.ObjectName {
	if a := ing.Policy().Access; a != nil && a.External != nil {
		return a.External.HeadersConfigMap
	}
	return model.ObjectName{}
}

// addAuthRequestHeaders adds the headers from the auth-proxy-set-headers ConfigMap to an Ingress's authentication
// requests. The authentication server may depend on them, so the Ingress fails closed if they are unusable, as in
// ingress-nginx.
func (j *joiner) addAuthRequestHeaders(ing *model.Ingress) {
	name := authHeadersConfigMap(ing)
	if name == (model.ObjectName{}) {
		return
	}

	configMap := cmp.Or(j.IngressConfigMaps.byName[name], MissingHeadersConfigMap(name, nil))
	headers, err := nginx.ParseAuthHeaders(configMap.data)
	if configMap.isMissing {
		err = errors.New(configMap.headersProblem)
	}
	if err != nil {
		ing.FailClosed(fmt.Sprintf("%sauth-proxy-set-headers (ConfigMap %s: %v)", nginx.AnnotationPrefix, name, err))
		return
	}

	// Other copies of the Ingress point to the same structs, so modify copies.
	access := *ing.Policy().Access
	external := *access.External
	external.RequestHeaders = append(headers, external.RequestHeaders...)
	access.External = &external
	ing.EditPolicy().Access = &access
}
