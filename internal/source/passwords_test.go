package source_test

import (
	"context"
	"fmt"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/model"
	"minato/internal/source"
)

// Hashes of the password "secret", as `htpasswd` and `htpasswd -s` write them.
const (
	apr1 = "$apr1$abcdefgh$h9FWgUz3n9YxylKLlR5SQ/"
	sha1 = "{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ="
)

func admits(p model.Passwords, user, password string) bool {
	return p.Match(context.Background(), model.Login{User: user, Password: password})
}

// protectedBy returns an Ingress with basic authentication after a Secret has been read.
func protectedBy(t *testing.T, kind string, data map[string]string) *model.Ingress {
	t.Helper()
	i := newIngress("site", "")
	i.EditPolicy().Access = &model.AccessControl{Basic: &model.BasicAuth{Secret: "users", KeyPerUser: kind == "auth-map"}}
	b := withIngresses(nil, i)
	if got := b.Current().Ingress(site); !got.Protection().IsRequested() {
		t.Error("without its Secret, the Ingress is open")
	}
	if data != nil {
		o := &corev1.Secret{ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: "users"}, Data: map[string][]byte{}}
		for k, v := range data {
			o.Data[k] = []byte(v)
		}
		b.Update(func(t *source.Batch) { t.PasswordSecrets.Set(source.ConvertPasswordSecret(o)) })
	}
	return b.Current().Ingress(site)
}

func TestPasswords(t *testing.T) {
	file := func(text string) map[string]string { return map[string]string{"auth": text} }
	for name, c := range map[string]struct {
		kind    string
		data    map[string]string
		open    bool   // ada can log in with her password
		closed  bool   // as in ingress-nginx, error 503 instead of 401
		warning string // a part of it; empty: there is none
	}{
		"a file":                {kind: "auth-file", data: file("# staff\r\n\r\nada:" + apr1 + ":Ada\r\n"), open: true},
		"a bad line":            {kind: "auth-file", data: file("bob:x\n\nada:" + apr1), open: true, warning: "line 1 "},
		"a key for each user":   {kind: "auth-map", data: map[string]string{"ada": sha1}, open: true},
		"a key with a comment":  {kind: "auth-map", data: map[string]string{"ada": "{PLAIN}secret:Ada\r\n"}, open: true},
		"a key without a hash":  {kind: "auth-map", data: map[string]string{"ada": "secret"}, warning: `key "ada" `},
		"a file as a map":       {kind: "auth-map", data: file("ada:" + sha1), warning: `key "auth" `},
		"no Secret":             {kind: "auth-file", closed: true},
		"another key":           {kind: "auth-file", data: map[string]string{"users": "ada:" + sha1}, closed: true},
		"a password as it is":   {kind: "auth-file", data: file("ada:secret"), warning: "line 1 "},
		"an empty file":         {kind: "auth-file", data: file("\n"), warning: "no user"},
		"only a comment":        {kind: "auth-file", data: file("#ada:" + sha1), warning: "no user"},
		"a file without a user": {kind: "auth-file", data: file(sha1), warning: "line 1 "},
		"a byte order mark":     {kind: "auth-file", data: file("\ufeffada:" + sha1), warning: "byte order mark"},
	} {
		i := protectedBy(t, c.kind, c.data)
		p := i.Policy().Access.Basic.Passwords
		if admits(p, "ada", "secret") != c.open || i.Protection().IsRequested() != c.closed {
			t.Errorf("%s: ada may log in: %t, closed because of %q", name, admits(p, "ada", "secret"),
				i.Protection().Annotations)
		}
		if got := strings.Join(i.Findings.Texts(), "; "); !strings.Contains(got, c.warning) ||
			(got == "") != (c.warning == "") ||
			strings.Contains(got, "secret") {
			t.Errorf("%s: the warning is %q, want %q and no password", name, got, c.warning)
		}
		for range 2 { // the second time, successes are remembered
			if admits(p, "ada", "secrets") || admits(p, "ada", "") || admits(p, "eve", "secret") || admits(p, "", "") {
				t.Errorf("%s: a wrong password is accepted", name)
			}
		}
		shown := fmt.Sprintf("%+v %#v %#v %#v", i.Policy().Access.Basic, *i, *i.Policy(), i.Protection())
		if strings.Contains(shown, sha1) {
			t.Errorf("%s: a hash is in %s", name, shown)
		}
	}
}

func TestAChangedPasswordHoldsAtOnce(t *testing.T) {
	i := newIngress("site", "")
	i.EditPolicy().Access = &model.AccessControl{Basic: &model.BasicAuth{Secret: "users", KeyPerUser: true}}
	b := withIngresses(nil, i)
	for _, hash := range []string{sha1, "{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g="} { // of "secret" and of "password"
		b.Update(func(t *source.Batch) {
			t.PasswordSecrets.Set(source.ConvertPasswordSecret(&corev1.Secret{ObjectMeta: metav1.ObjectMeta{Namespace: "default",
				Name: "users"},
				Data: map[string][]byte{"ada": []byte(hash)}}))
		})
		p := b.Current().Ingress(site).Policy().Access.Basic.Passwords
		if admits(p, "ada", "secret") != (hash == sha1) || admits(p, "ada", "password") == (hash == sha1) {
			t.Errorf("not the password of %s", hash)
		}
	}
}

// TestIngressesWaitForTheirHeaders: otherwise, the first responses of a new process would lack them.
func TestIngressesWaitForTheirHeaders(t *testing.T) {
	i := newIngress("site", "")
	i.EditPolicy().HeadersConfigMap = model.ObjectName{Namespace: "default", Name: "security"}
	b := withIngresses(nil, i)
	if b.Current().IngressesSynced {
		t.Error("the Ingress is served before its headers are known")
	}
	b.Update(func(t *source.Batch) {
		t.IngressConfigMaps.Set(source.MissingHeadersConfigMap(i.Policy().HeadersConfigMap, nil))
	})
	if !b.Current().IngressesSynced {
		t.Error("the Ingress still waits for its headers, although there are none")
	}
}

func TestAClassCanBeTakenOver(t *testing.T) {
	for _, c := range []struct {
		adopted        string
		classes        []*source.IngressClassObject
		served, inside bool
	}{
		{"", nil, false, false},
		{"nginx", nil, true, true}, // the class went with its controller
		{"nginx", []*source.IngressClassObject{{Name: "nginx"}}, true, true},
		{"nginx", []*source.IngressClassObject{{Name: "nginx", Served: true}}, true, false}, // it is minato's own
		{"other,nginx", nil, true, true},
		{"other", []*source.IngressClassObject{{Name: "nginx"}}, false, false},
	} {
		b := complete()
		i := newIngress("site", "")
		i.Class = "nginx"
		b.Update(func(t *source.Batch) {
			t.Restrictions.TakeOverClass = c.adopted
			t.IngressClasses.Replace(c.classes)
			t.Secrets.Replace(nil)
			t.Ingresses.Replace([]*model.Ingress{i})
		})
		if got := b.Current().Ingress(site); got.Served != c.served || got.TakenOver != c.inside {
			t.Errorf("%+v: served %t, adopted %t", c, got.Served, got.TakenOver)
		}
	}
}
