package upstream

import (
	"errors"
	"testing"
	"time"

	"minato/internal/model"
	"minato/internal/route"
	"minato/test/kit/netnstest"
)

func TestServicesHaveTheDomainOfTheCluster(t *testing.T) {
	const domain = "K8s.example."
	for host, want := range map[string]bool{
		"auth.default.svc.k8s.example": true, "Auth.default.SVC.k8s.example.": true, "auth.default.svc": true,
		"auth.default.svc.cluster.local": true, "auth.default.svc.example": false, "auth.default.k8s.example": false,
		"auth.default.svc.cluster.local.k8s.example": false,
	} {
		if name, _, ok := route.ParseServiceHost(host, domain); ok != want || ok && name.String() != "default/auth" {
			t.Fatalf("%s: Service %s, %t", host, name, ok)
		}
	}
}

// The proxy is in an empty network namespace, so nothing is reached even if the guard is broken.
func TestNamesOfTheMachineItselfAreNotAsked(t *testing.T) {
	names := Resolver{Dialer: &Dialer{Dial: netnstest.NewNamespace(t, "proxy").DialContext,
		BaseContext: t.Context(), ConnectTimeout: time.Minute,
		IOTimeout: time.Minute, Lookup: NewLookupFunc(nil)}, Plan: func() *route.Plan {
		return route.New(model.EmptySnapshot())
	}}
	names.Dialer.Resolver = &names
	for _, addr := range []string{"127.0.0.1:80", "localhost:80", "169.254.1.1:80", "[::1]:80", "0.0.0.0:80"} {
		_, err := names.Post(t.Context(), "http://"+addr, "a/b", nil, 1)
		if !errors.Is(err, errNoAddress) {
			t.Errorf("%s was tried: %v", addr, err)
		}
	}
}
