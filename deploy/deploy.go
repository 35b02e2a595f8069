// Package deploy has the manifests that programs install by themselves.
package deploy

import _ "embed"

//go:embed crds.yaml
var crds string

// CRDs returns the definitions of the pools, and of the objects of BGP.
func CRDs() string { return crds }
