package nginx

import (
	"fmt"
	"strings"
	"testing"

	"minato/internal/model"
)

// readPairs reads annotations that are given as name, value, name, value.
func readPairs(pairs ...string) Settings {
	all := map[string]string{}
	for i := 0; i < len(pairs); i += 2 {
		all[AnnotationPrefix+pairs[i]] = pairs[i+1]
	}
	return ParseAnnotations(nil, "default", all)
}

// TestOddValuesOfProtection has the results of the parsers of ingress-nginx 1.15.
func TestOddValuesOfProtection(t *testing.T) {
	const allow, old, deny = "allowlist-source-range", "whitelist-source-range", "denylist-source-range"
	const narrow, wide, closed, open = "10.0.0.0/8", "0.0.0.0/0", "closed", ""
	for _, c := range []struct {
		pairs []string
		want  string // the attributes of the policy, and "!" if there is a problem
	}{
		{[]string{allow, narrow, old, wide}, "allow=10.0.0.0/8!"},
		{[]string{allow, narrow, old, "office"}, "allow=10.0.0.0/8!"},
		{[]string{allow, narrow, old, narrow}, "allow=10.0.0.0/8"},
		{[]string{allow, narrow, old, ""}, "allow=10.0.0.0/8"},
		{[]string{allow, "", old, narrow}, "allow=10.0.0.0/8"},
		{[]string{allow, " ", old, narrow}, closed},
		{[]string{allow, ",", old, narrow}, closed},
		{[]string{allow, "", old, ""}, closed},
		{[]string{allow, ""}, closed},
		{[]string{allow, ","}, closed},
		{[]string{old, ""}, closed}, // open in a taken-over class
		{[]string{old, ","}, closed},
		{[]string{old, " "}, closed},
		{[]string{old, "\n"}, closed},
		{[]string{deny, ""}, closed},
		{[]string{deny, ", ,"}, closed},
		{[]string{allow, narrow + ","}, closed},
		{[]string{allow, narrow + " 192.0.2.1"}, closed},
		{[]string{allow, narrow + "\n192.0.2.1"}, closed},
		{[]string{allow, "fe80::1%eth0"}, closed},
		{[]string{allow, "010.0.0.1"}, closed},
		{[]string{allow, "\t10.1.2.3/8 ,\r\n192.0.2.1\r\n"}, "allow=10.0.0.0/8,192.0.2.1/32"},
		{[]string{deny, "::ffff:10.0.0.0/104, ::ffff:192.0.2.1"}, "deny=10.0.0.0/8,192.0.2.1/32"},
		{[]string{allow, narrow, "satisfy", " any "}, "allow=10.0.0.0/8 satisfy=any"},
		{[]string{allow, narrow, "satisfy", "any\n"}, "allow=10.0.0.0/8!"},
		{[]string{allow, narrow, "satisfy", "Any"}, "allow=10.0.0.0/8!"},
		{[]string{"auth-type", ""}, open},
		{[]string{"auth-type", " "}, closed},
		{[]string{"auth-type", "Basic", "auth-secret", "users"}, closed},
		{[]string{"auth-type", "basic", "auth-secret", ""}, closed},
		{[]string{"auth-type", "basic", "auth-secret", "users", "auth-realm", "off"}, "auth=basic!"},
		{[]string{"auth-secret-type", "file"}, open},
		{[]string{"auth-url", ""}, open},
		{[]string{"auth-url", "\n"}, closed},
		{[]string{"auth-url", "false"}, closed},
		{[]string{"limit-rps", "10r/s"}, closed},
		{[]string{"limit-connections", "-1"}, closed},
		{[]string{"limit-rpm", "0"}, open},
		{[]string{"configuration-snippet", "limit_req zone=one burst=5;"}, closed},
		{[]string{allow, narrow, "configuration-snippet", "deny 10.0.0.1;"}, "allow=10.0.0.0/8 deny=10.0.0.1/32"},
		{[]string{"enable-cors", "T"}, "cors=*"},
		{[]string{"enable-cors", "true "}, "!"},
	} {
		s := readPairs(c.pairs...)
		got := strings.Join(s.Policy.Attributes(), " ")
		if len(s.Findings) > 0 {
			got += "!"
		}
		if len(s.FailClosedReasons) > 0 {
			got = closed
		}
		if got != c.want || len(s.HandledAnnotations) != len(c.pairs)/2 {
			t.Errorf("%q: %q, want %q; read %v, problems %q, closed %q", c.pairs, got, c.want,
				s.HandledAnnotations, s.Findings, s.FailClosedReasons)
		}
	}
}

func TestAnInvalidBooleanKeepsTheRedirectToHTTPS(t *testing.T) {
	for value, want := range map[string]model.HTTPSRedirect{
		"False": model.RedirectNever, "0": model.RedirectNever,
		"false ": model.RedirectTLSHosts, "false\n": model.RedirectTLSHosts, "no": model.RedirectTLSHosts,
	} {
		if got := readPairs("ssl-redirect", value).Policy.HTTPSRedirect; got != want {
			t.Errorf("%q: %v, want %v", value, got, want)
		}
	}
}

func TestOnlyOneListIsExemptFromLimits(t *testing.T) {
	for value, want := range map[string]string{"10.0.0.0/8": "[10.0.0.0/8]", "": "[0.0.0.0/0]", ",": "[]"} {
		s := readPairs("limit-rps", "1", "limit-allowlist", value, "limit-whitelist", "0.0.0.0/0")
		if got := fmt.Sprint(s.Policy.Limits.Except); got != want {
			t.Errorf("limit-allowlist %q: %s, want %s", value, got, want)
		}
	}
}

func TestATakenOverClassIgnoresWhatIngressNginxIgnores(t *testing.T) {
	for _, c := range []struct{ allowlist, snippet, want string }{
		{"", "", ""},
		{"", "limit_req zone=one;", ""},
		{"10.0.0.0/8", "deny 10.0.0.1;", "allow=10.0.0.0/8"},
	} {
		s := ParseAnnotations(ParseInstallation(Installation{}), "default", map[string]string{
			AnnotationPrefix + "whitelist-source-range": c.allowlist, AnnotationPrefix + "configuration-snippet": c.snippet})
		policy := model.RoutePolicy{Access: s.Policy.Access}
		if got := strings.Join(policy.Attributes(), " "); got != c.want || len(s.FailClosedReasons) > 0 {
			t.Errorf("%+v: %q, closed %q", c, got, s.FailClosedReasons)
		}
	}
}

// TestAnInvalidLimitIsADifference: ingress-nginx rejects the whole Ingress, so the result is not the same.
func TestAnInvalidLimitIsADifference(t *testing.T) {
	for _, name := range []string{"limit-rps", "limit-rpm", "limit-connections"} {
		s := ParseAnnotations(ParseInstallation(Installation{}), "default", map[string]string{AnnotationPrefix + name: "5/s"})
		if len(s.Findings) != 2 || s.Findings[1].AlsoInReplaced {
			t.Errorf("%s: %#v", name, s.Findings)
		}
	}
}
