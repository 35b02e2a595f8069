package route

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"minato/internal/model"
)

func answering(i *model.Ingress, status int) *model.Ingress {
	i.EditPolicy().StaticResponse = &model.StaticResponse{Status: status}
	return i
}

// answer is the status that the proxy itself gives, or else the Service.
func answer(t *testing.T, p *Plan, url string) string {
	t.Helper()
	r := routeOf(t, p, url)
	switch {
	case r.FailsClosed():
		return "503"
	case r.Policy.StaticResponse != nil:
		return fmt.Sprint(r.Policy.StaticResponse.Status)
	}
	return r.FirstPool().Service.Name
}

func TestAnAnswerProtectsEveryReadingOfItsPath(t *testing.T) {
	for _, status := range []int{403, 404, 444, 301, 200} {
		p := New(snapshot(newIngress(t, "a", "x Prefix / web"),
			answering(newIngress(t, "b", "x Prefix /metrics web"), status)))
		for _, path := range []string{"/metrics%2Fx", "/metrics%2fx", "/metrics;x", "/%256detrics"} {
			if got := answer(t, p, "x"+path); got != fmt.Sprint(status) {
				t.Errorf("%s: %s, want %d", path, got, status)
			}
		}
	}
}

func TestAnAnswerWithAnUnknownExpressionClosesWhatItMayMatch(t *testing.T) {
	for written, want := range map[string]string{ // for /admin/x, /admi and /other
		"/admin(?!/public)": "503 web web", "/(?!public)": "503 503 503", "/admin?(?=/)": "503 503 503",
		"/admin(?!/a|/b)": "503 web web", "/a(?!b)|/other": "503 503 503", `/admin\((?!x)|/other`: "503 503 503",
	} {
		refusing := answering(newIngress(t, "b", "x Prefix "+written+"(?R) web"), 403) // only PCRE has recursion
		refusing.UseRegex = true
		p := New(snapshot(newIngress(t, "a", "x Prefix / web"), refusing))
		got := answer(t, p, "x/admin/x") + " " + answer(t, p, "x/admi") + " " + answer(t, p, "x/other")
		if got != want || !p.Findings(refusing.Name).Has(model.Closed) {
			t.Errorf("%s: %s, want %s; closes %t", written, got, want, p.Findings(refusing.Name).Has(model.Closed))
		}
	}
}

func TestAWeakerProtectionIsNoWayAroundAStrongerOne(t *testing.T) {
	office := ranges("192.0.2.0/24")
	health := newIngress(t, "b", "x Prefix /admin/health health")
	health.EditPolicy().Access = &model.AccessControl{Allow: office}
	for want, allow := range map[string]bool{"admin": true, "400": false} {
		admin := withPassword(newIngress(t, "a", "x Prefix /admin admin"))
		if allow {
			admin.EditPolicy().Access.Allow = office
		}
		p := New(snapshot(admin, health))
		for _, path := range []string{"/admin/;/health", "/admin/health;x", "/admin//health"} {
			if got := answer(t, p, "x"+path); got != want {
				t.Errorf("%s: %s, want %s", path, got, want)
			}
		}
	}
}

func TestAHiddenProtectedPathIsReported(t *testing.T) {
	for _, c := range []struct {
		open, protected string
		hidden          bool
	}{
		{"/(.*)", "/api", true}, {"/(.*)(/|$)(.*)(.*)", "/(api|x)/[0-9]+", true}, {"/api/(.*)", "/api", true},
		{"/(.*)", "/admin", false}, {"/api/health(.*)", "/api", false}, {"/shop(/|$)(.*)", "/api", false},
	} {
		open := rewriting(newIngress(t, "a", "x Prefix "+c.open+" web"), "/", "1")
		api := withPassword(newIngress(t, "b", "x Prefix "+c.protected+" api"))
		p := New(snapshot(open, api))
		for _, i := range []*model.Ingress{open, api} {
			got := p.Findings(i.Name).Texts()
			if strings.Contains(fmt.Sprint(got), "hides the protected path") != c.hidden ||
				slices.ContainsFunc(p.Findings(i.Name), func(f model.Finding) bool { return !f.AlsoInReplaced }) {
				t.Errorf("%+v: %s is told %q", c, i.Name, got)
			}
		}
		if got := service(p, "x", "/api/1"); c.hidden && got != "web" {
			t.Errorf("%+v: the order has changed, and requests go to %s", c, got)
		}
		if got := problems(New(snapshot(withPassword(open), api)), "b"); got != "" {
			t.Errorf("%+v: with the same protection for both, it is told %q", c, got)
		}
	}
}
