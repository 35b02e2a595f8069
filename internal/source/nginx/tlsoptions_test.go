package nginx

import (
	"crypto/tls"
	"os/exec"
	"reflect"
	"slices"
	"strings"
	"testing"

	"minato/internal/model"
	"minato/test/kit/testenv"
)

func TestListsOfCiphersMeanTheSameAsInOpenSSL(t *testing.T) {
	for _, list := range []string{
		"HIGH:!aNULL:!MD5", "DEFAULT", "EECDH+AESGCM:EDH+AESGCM", "ALL:!SHA1:!CHACHA20", "AES256+EECDH:!aECDSA", "RSA",
		"ECDHE+aRSA:+AES128:@STRENGTH", "ALL:-AES128:AESGCM", "ALL:!AES128:AESGCM", "ECDSA:!SHA256:!SHA384", "TLSv1.2",
		"ECDHE-RSA-AES128-GCM-SHA256:AES128-SHA", "kEECDH:!TLSv1", "ECDH+AES:!CBC", "ALL:!RSA:!SSLv3",
		"ALL:!aNULL:!EXPORT56:RC4+RSA:+HIGH:+MEDIUM:+LOW:+SSLv2:+EXP",
	} {
		out, err := exec.Command(testenv.RequireBinary(t, "openssl"), "ciphers", list).Output()
		if err != nil {
			t.Fatalf("openssl ciphers %s: %v", list, err)
		}
		var want model.CipherSuites
		for i, suite := range model.KnownCipherSuites {
			if slices.Contains(strings.Split(strings.TrimSpace(string(out)), ":"), suite.Name) {
				want |= 1 << i
			}
		}
		r := reader{annotations: map[string]string{AnnotationPrefix + "list": list},
			Settings: Settings{HandledAnnotations: map[string]bool{}}}
		if got := r.getCipherSuites("list", model.BackendCipherSuites); got != want {
			t.Errorf("%s: %010b, want %010b", list, got, want)
		}
	}
}

func TestKeysAboutTLS(t *testing.T) {
	type is = model.TLSOptions
	for _, c := range []struct {
		key, value string
		want       model.TLSOptions
		says       string // a part of its problem, or its name if it has no effect
	}{
		{"ssl-protocols", "TLSv1.2 TLSv1.3", is{}, ""},
		{"ssl-protocols", "TLSv1.3", is{Versions: model.OnlyTLS13}, ""},
		{"ssl-protocols", "TLSv1 TLSv1.1 TLSv1.2", is{Versions: model.OnlyTLS12}, "no version before TLS 1.2"},
		{"ssl-ciphers", "ECDHE-RSA-AES128-GCM-SHA256:DHE-RSA-AES128-GCM-SHA256", is{Suites: 1 << 1}, ""},
		{"ssl-ciphers", "ECDHE-RSA-AES128-GCM-SHA256:ECDHE-RSA-AES128-SHA", is{Suites: 1 << 1},
			"without ECDHE-RSA-AES128-SHA"},
		{"ssl-ciphers", "AES128-SHA", is{}, "supports none"},
		{"ssl-ecdh-curve", "auto", is{}, ""},
		{"ssl-ecdh-curve", "X448:prime256v1", is{Curves: []tls.CurveID{tls.CurveP256}}, "without X448"},
		{"ssl-session-tickets", "true", is{}, ""},
		{"ssl-session-tickets", "false", is{NoSessionTickets: true}, ""},
		{"ssl-session-cache", "false", is{NoSessionTickets: true}, ""},
		{"ssl-reject-handshake", "true", is{RejectUnknownSNI: true}, ""},
		{"enable-ocsp", "false", is{}, ""},
		{"enable-ocsp", "true", is{OCSPStapling: true}, ""},
		{"ssl-early-data", "false", is{}, ""},
		{"ssl-early-data", "true", is{}, "ssl-early-data"},
		{"ssl-dh-param", "default/dh", is{}, "ssl-dh-param"},
	} {
		g := ParseConfigMap(model.ObjectName{Name: "m"}, map[string]string{c.key: c.value})
		said := strings.Join(slices.Concat(g.Findings.Texts(), g.IgnoredKeys, g.FailClosed.All), " ")
		if !reflect.DeepEqual(g.TLS.TLSOptions, c.want) || !strings.Contains(said, c.says) || c.says == "" && said != "" {
			t.Errorf("%s %q: %+v, %q", c.key, c.value, g.TLS.TLSOptions, said)
		}
	}
}
