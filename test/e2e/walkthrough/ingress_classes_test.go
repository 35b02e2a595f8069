//go:build linux

package walkthrough

import (
	"fmt"
	"strings"
	"testing"

	"minato/test/kit/poll"
	"minato/test/kit/world"
)

func TestEachFurtherIngressClassHasItsOwnAddress(t *testing.T) {
	t.Parallel()
	w := world.Start(t, world.Config{Up: []string{"--nodes", "2", "--take-over-class", "nginx,inner"}})
	for _, i := range [][3]string{{"site", "nginx", "site"}, {"inside", "inner", "site"}, {"wiki", "inner", "wiki"}} {
		w.Kubectl(t, "create", "ingress", i[0], "--class", i[1], "--rule", i[2]+".test/*=none:80",
			"--annotation", "nginx.ingress.kubernetes.io/temporal-redirect=http://"+i[0]+".example/")
	}
	address := func(kind string, args ...string) string {
		args = append([]string{"get", kind, "-o", "jsonpath={.status.loadBalancer.ingress[0].ip}"}, args...)
		return strings.TrimSpace(w.Kubectl(t, args...))
	}
	var shared, own string
	poll.OKWithin(t, netTime, func() error {
		shared, own = address("ingress", "site"), address("ingress", "wiki")
		if shared == "" || own == "" || shared != address("service", "-n", "kube-system", "minato-ingress") ||
			own != address("service", "-n", "kube-system", "minato-ingress-inner") {
			return fmt.Errorf("the Ingresses have the addresses %q and %q", shared, own)
		}
		return nil
	})
	bracketed := func(a string) string {
		if strings.Contains(a, ":") {
			return "[" + a + "]"
		}
		return a
	}
	e := ways{w: w}
	check := func() {
		t.Helper()
		e.wantAnswer(t, bracketed(own), "http://wiki.test/", "302 http://wiki.example/")
		e.wantAnswer(t, bracketed(own), "http://site.test/", "302 http://inside.example/")
		e.wantAnswer(t, bracketed(shared), "http://site.test/", "302 http://site.example/")
		e.wantAnswer(t, bracketed(shared), "http://wiki.test/", "404 ")
	}
	check()
	node := w.Kubectl(t, "get", "node", "node1", "-o", "jsonpath={.status.addresses[0].address}")
	target := "http://" + bracketed(strings.TrimSpace(node)) + ":23800/"
	if r := w.OnLAN("curl", "-sS", "-m", "5", "-H", "Host: wiki.test", target); r.Err == nil {
		t.Errorf("the class answers at %s: %s", target, r.Output())
	}
	for want, args := range map[string][]string{
		"class inner at Service kube-system/minato-ingress-inner": {"show", "routes", "-v"},
		bracketed(own) + ":80":          {"explain", "-v", "http://wiki.test/", "--from", "lan"},
		"is for the clients of Service": {"explain", "-v", target, "--from", "lan"},
	} {
		if got := w.Verb(args...).Output(); !strings.Contains(got, want) {
			t.Errorf("minato %v lacks %q:\n%s", args, want, got)
		}
	}
	if r := w.Verb("up", "--replace", "--detach"); r.Err != nil {
		t.Fatalf("%v\n%s", r.Err, r.Output())
	}
	check()
	if r := w.Verb("status"); r.Err != nil {
		t.Errorf("%v\n%s", r.Err, r.Output())
	}
}
