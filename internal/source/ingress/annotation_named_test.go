package ingress

import (
	"testing"

	"minato/internal/source/nginx"
)

// TestANameTurnsNothingOff: ingress-nginx looks for an object of that name, and refuses requests if there is none.
func TestANameTurnsNothingOff(t *testing.T) {
	for name, protects := range map[string]annotationIntent{
		"auth-tls-secret": intentRestrictHosts, "auth-proxy-set-headers": intentRestrictPaths,
	} {
		for value, want := range map[string]annotationIntent{"none": protects, "false": protects, "": intentNone} {
			if got, _ := classifyAnnotation(nginx.AnnotationPrefix+name, value); got != want {
				t.Errorf("%s %q asks for %d, want %d", name, value, got, want)
			}
		}
	}
}
