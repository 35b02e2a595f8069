package kube

import "testing"

func TestTheDomainIsReadAsCoreDNSReadsIt(t *testing.T) {
	for corefile, want := range map[string]string{
		". {\n kubernetes k8s.example. in-addr.arpa {\n }\n}":          "k8s.example",
		". {\n kubernetes in-addr.arpa 10.0.0.0/8 \"K8s.example\"\n}":  "k8s.example",
		"\ufeffdns://k8s.example:53 {\r\n kubernetes\r\n cache\r\n}":   "k8s.example",
		". { kubernetes k8s.home.arpa#ours\n}":                         "k8s.home.arpa",
		"(unused) {\n kubernetes old.example\n}\n. {\n import main\n}": "k8s.example",
		". {\n kubernetes k8s.example cluster.local\n}":                "cluster.local",
		". {\n kubernetes {$DOMAIN}\n}":                                "cluster.local",
	} {
		if got := CorefileDomain(corefile, map[string]string{"main": "kubernetes k8s.example"}); got != want {
			t.Errorf("%q: got %q, want %q", corefile, got, want)
		}
	}
}
