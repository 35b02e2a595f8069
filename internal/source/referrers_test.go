package source

import (
	"fmt"
	"maps"
	"slices"
	"testing"

	"minato/internal/model"
)

func TestAChangedObjectIsFollowedToItsReferrersOnly(t *testing.T) {
	name := func(n string) model.ObjectName { return model.ObjectName{Namespace: "default", Name: n} }
	withTLS := func(n, secret string) *model.Ingress {
		return &model.Ingress{Name: name(n), TLS: []model.IngressTLS{{Secret: secret}}}
	}
	headers, password := &model.Ingress{Name: name("headers")}, &model.Ingress{Name: name("password")}
	headers.EditPolicy().HeadersConfigMap = name("shared")
	password.EditPolicy().Access = &model.AccessControl{Basic: &model.BasicAuth{Secret: "shared"}}
	w := newJoiner()
	w.Restrictions.DefaultCertificate = name("fallback")
	w.Ingresses.Replace([]*model.Ingress{
		withTLS("tls", "shared"), withTLS("moved", "shared"), withTLS("deleted", "shared"), withTLS("unnamed", ""),
		{Name: name("class"), Class: "shared"}, {Name: name("field"), SpecClassName: "shared"},
		headers, password,
	})
	w.takeStaleIngresses()
	w.Ingresses.Set(withTLS("moved", "own"))
	w.Ingresses.Delete(name("deleted"))
	w.takeStaleIngresses()
	// This one is in no index, so only a loop over all Ingresses would find it.
	w.Ingresses.byName[name("scanned")] = withTLS("scanned", "shared")
	for _, c := range []struct {
		change func()
		want   string
	}{
		{func() { w.Secrets.Set(&SecretObject{Name: name("shared")}) }, "[default/tls]"},
		{func() { w.NamedSecrets.Set(&SecretObject{Name: name("own")}) }, "[default/moved]"},
		{func() { w.Secrets.Set(&SecretObject{Name: name("fallback")}) }, "[default/unnamed]"},
		{func() { w.Secrets.Set(&SecretObject{Name: name("unused")}) }, "[]"},
		{func() { w.PasswordSecrets.Set(&PasswordSecret{Name: name("shared")}) }, "[default/password]"},
		{func() { w.IngressConfigMaps.Set(&IngressConfigMap{Name: name("shared")}) }, "[default/headers]"},
		{func() { w.IngressClasses.Set(&IngressClassObject{Name: "shared"}) }, "[default/class default/field]"},
	} {
		c.change()
		if got := fmt.Sprint(slices.SortedFunc(maps.Keys(w.takeStaleIngresses()), model.ObjectName.Compare)); got != c.want {
			t.Errorf("%s are joined anew, want %s", got, c.want)
		}
	}
	w.Ingresses.Replace(nil)
	if w.takeStaleIngresses(); len(w.ingressRefs) > 0 {
		t.Errorf("without Ingresses, the index has %v", w.ingressRefs)
	}
}
