// Package kubeversion sets the Kubernetes version of this program, so that `kubectl version` is right even after a
// plain `go build`. It does not know minato's own version.
package kubeversion

import (
	"fmt"
	_ "unsafe" // for go:linkname

	"k8s.io/component-base/version"
)

// Version is the release of the k8s.io/kubernetes module in go.mod, and Minor is the same without its patch.
const (
	Minor   = "1.37"
	Version = "v" + Minor + ".3"
)

// gitVersion is the variable that upstream's release scripts set with -ldflags -X. SetDynamicVersion alone would refuse
// any version that differs from it.
//
//go:linkname gitVersion k8s.io/component-base/version.gitVersion
var gitVersion string

// Set makes k8s.io/component-base/version report Version in the whole process: in the API's /version, in kubectl's
// client version and in user agents. Call it once, before the API, any component or kubectl starts.
func Set() error {
	gitVersion = Version
	if err := version.SetDynamicVersion(Version); err != nil {
		return fmt.Errorf("set the Kubernetes version: %w", err)
	}
	return nil
}
