package coredns

import (
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"testing"

	mdns "github.com/miekg/dns"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/dns/corefile"
	"minato/internal/model"
)

var severalDomains = map[string]string{
	"further first": ". {; kubernetes k8s.corp.test cluster.local in-addr.arpa {; pods insecure; }; forward . ONE; }",
	"further last":  ". {; kubernetes 10.0.0.0/8 cluster.local K8s.Corp.Test. k8s; forward . ONE; }",
	"inherited":     "k8s.corp.test cluster.local 10.0.0.0/8 {; kubernetes; }; . {; forward . ONE; }",
	"nested": ". {; kubernetes k8s corp.test k8s.corp.test cluster.local a.cluster.local 10.0.0.0/8; " +
		"forward . ONE; }",
	"fallthrough":   ". {; kubernetes cluster.local k8s.corp.test {; fallthrough corp.test; }; forward . ONE; }",
	"own block":     "k8s.corp.test {; kubernetes k8s.corp.test in-addr.arpa {; pods insecure; }; }; " + usual,
	"reverse block": "10.96.0.0/16 {; kubernetes k8s in-addr.arpa {; pods insecure; }; }; " + usual,
	"stub":          ". {; kubernetes cluster.local k8s.corp.test; forward . ONE; }; corp.test {; forward . TWO; }",
	"rewrite": ". {; rewrite name suffix .svc.k8s .svc.k8s.corp.test answer auto; " +
		"kubernetes cluster.local k8s.corp.test; forward . ONE; }",
}

func TestSeveralDomains(t *testing.T) {
	if !inSandbox(t) {
		return
	}
	// CoreDNS has an NS record only if it has an address that is not for loopback.
	must(t, exec.Command("ip", "address", "add", "10.244.0.53/32", "dev", "lo").Run())
	b := &bench{smallCluster(), trustedTLS(t)}
	for name, target := range map[string]string{
		"to-local": "web.default.svc.cluster.local", "to-corp": "web.default.svc.k8s.corp.test",
		"to-none": "nosuch.default.svc.k8s.corp.test", "chain": "to-local.default.svc.k8s.corp.test",
	} {
		b.world.services = append(b.world.services, &corev1.Service{
			ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: name},
			Spec:       corev1.ServiceSpec{Type: corev1.ServiceTypeExternalName, ExternalName: target}})
	}
	serveAPI(t, b.world)
	for what, text := range severalDomains {
		t.Run(what, func(t *testing.T) {
			files := map[string]string{"Corefile": shorthand.Replace(text)}
			config, host := &model.DNSConfig{Corefile: files["Corefile"]}, corefile.Environment{Domain: zone.Domain}
			if problems := corefile.Validate(config, host); len(problems) > 0 {
				t.Errorf("got the Events %v", problems)
			}
			defer startUpstreams(t, upstreamsOf(files), b.secure)()
			stop, err := runCoreDNS(t, files)
			must(t, err)
			defer stop()
			at, stop := b.runMinato(t, config, host)
			defer stop()
			for _, q := range domainQuestions() {
				got, want := allSections(t, at, q), allSections(t, "127.0.0.1:53", q)
				if got != want && !documented(what, q, got) {
					t.Errorf("%s %s:\nminato  %s\nCoreDNS %s", q.name, mdns.Type(q.qtype), got, want)
				}
			}
		})
	}
}

// documented reports whether docs/reference/dns.md lists a difference from CoreDNS for minato's reply.
func documented(what string, q question, got string) bool {
	return q.qtype == mdns.TypeSOA && q.name == "a.cluster.local." && what != "nested" ||
		q.qtype == mdns.TypeSRV && strings.Contains(q.name, ".pod.") ||
		what == "nested" && strings.HasSuffix(q.name, ".svc.corp.test.") && strings.Contains(got, ".svc.k8s.corp.test.")
}

func domainQuestions() []question {
	out := []question{{"10.1.96.10.in-addr.arpa.", mdns.TypePTR}, {"7.0.244.10.in-addr.arpa.", mdns.TypePTR}}
	for _, domain := range []string{"cluster.local.", "k8s.corp.test.", "corp.test.", "a.cluster.local.", "k8s."} {
		out = append(out, question{domain, mdns.TypeSOA}, question{domain, mdns.TypeNS},
			question{"dns-version." + domain, mdns.TypeTXT})
		names := []string{"", "svc.", "default.svc.", "other.", "10-244-0-9.default.pod."}
		for _, n := range strings.Fields("web _http._tcp.web http.tcp.web db db-0.db nosuch alias to-local to-corp " +
			"to-none chain") {
			names = append(names, n+".default.svc.")
		}
		for _, n := range names {
			for _, qtype := range []uint16{mdns.TypeA, mdns.TypeAAAA, mdns.TypeSRV, mdns.TypeCNAME} {
				out = append(out, question{n + domain, qtype})
			}
		}
	}
	return out
}

// allSections prints a reply without the serial and the server's own addresses.
func allSections(t *testing.T, at string, q question) string {
	t.Helper()
	m, err := mdns.Exchange(new(mdns.Msg).SetQuestion(q.name, q.qtype), at)
	must(t, err)
	for _, rr := range slices.Concat(m.Answer, m.Ns) {
		if soa, ok := rr.(*mdns.SOA); ok {
			soa.Serial = 0
		}
	}
	if q.qtype == mdns.TypeNS {
		m.Extra = nil
	}
	return fmt.Sprint(mdns.RcodeToString[m.Rcode], m.Answer, m.Ns, m.Extra)
}
