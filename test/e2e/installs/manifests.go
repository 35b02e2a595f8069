//go:build manifests

package installs

import _ "sigs.k8s.io/gateway-api/pkg/consts" // keeps the version of its manifests in go.mod
