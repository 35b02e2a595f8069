package ingress

import (
	"testing"

	"minato/internal/source/nginx"
)

// TestANameTurnsNothingOff: ingress-nginx looks for an object of that name, and refuses requests if there is none.
func TestANameTurnsNothingOff(t *testing.T) {
	for name, protects := range map[string]demandKind{
		"auth-tls-secret": demandHosts, "auth-proxy-set-headers": demandPaths,
	} {
		for value, want := range map[string]demandKind{"none": protects, "false": protects, "": demandNothing} {
			if got, _ := demanded(nginx.AnnotationPrefix+name, value); got != want {
				t.Errorf("%s %q asks for %d, want %d", name, value, got, want)
			}
		}
	}
}
