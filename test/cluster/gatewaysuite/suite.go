//go:build suite

package gatewaysuite

import _ "sigs.k8s.io/gateway-api/conformance" // keeps the suite's requirements in go.mod
