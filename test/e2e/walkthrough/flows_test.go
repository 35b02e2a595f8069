//go:build linux

package walkthrough

import (
	"fmt"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"minato/internal/text/layout"
	"minato/test/kit/poll"
	"minato/test/kit/world"
)

func TestFlowsShowsFailedRequestsAndNames(t *testing.T) {
	t.Parallel()
	w := world.Start(t, world.Config{Up: []string{"--nodes", "2"}, Images: []string{"busybox"}})
	file, err := filepath.Abs("testdata/flows.yaml")
	if err != nil {
		t.Fatal(err)
	}
	w.Kubectl(t, "apply", "-f", file)
	w.Kubectl(t, "-n", "shop", "wait", "--for=condition=Available", "deploy/storefront", "--timeout=2m")
	w.Kubectl(t, "-n", "blog", "wait", "--for=condition=Programmed", "gateway/edge", "--timeout=2m")
	gateway := w.Kubectl(t, "-n", "blog", "get", "gateway/edge", "-o", "jsonpath={.status.addresses[0].value}")

	// Repeat each request until the nodes know its route and endpoints. The pod's httpd has no pages.
	request := func(host, url, want string) {
		t.Helper()
		poll.OKWithin(t, podTime, func() error {
			got := w.Kubectl(t, "-n", "shop", "exec", "deploy/storefront", "--", "sh", "-c",
				fmt.Sprintf("timeout 20 wget -O- --header 'Host: %s' %s 2>&1 || true", host, url))
			if !strings.Contains(got, want) {
				return fmt.Errorf("%s: want %s:\n%s", url, want, got)
			}
			return nil
		})
	}
	request("shop.test", "minato-ingress.kube-system/cart?token=secret", " 502 ")
	request("shop.test", "minato-ingress.kube-system/", " 404 ")
	request("unknown.test", "minato-ingress.kube-system/", " 404 ")
	request("blog.test", gateway, " 503 ")
	request("catalog", "catalog", "bad address")

	shell := w.Terminal(t, "/", "bash --norc --noediting")
	shell.Do(t, "stty cols 100 -echo; PS1=")
	expect := func(args string, patterns ...string) (screen string) {
		t.Helper()
		screen = shell.Do(t, "minato flows "+args)
		for _, p := range patterns {
			pattern, absent := strings.CutPrefix(p, "!")
			if regexp.MustCompile("(?m)"+strings.ReplaceAll(pattern, " ", `\s+`)).MatchString(screen) == absent {
				t.Errorf("flows %s: want %s:\n%s", args, p, screen)
			}
		}
		return screen
	}

	const (
		refused = `^shop/site \(Ingress\) shop/cart:80 refused \d+ requests? .*the backend refuses connections`
		ok      = `^shop/site \(Ingress\) shop/catalogservice:80 ok \d+ requests?$`
		empty   = `^blog/posts \(HTTPRoute\) blog/posts:80 no endpoint \d+ request`
		typo    = `^shop/storefront shop/catalog unknown name \d+ lookups? .*did you mean shop/catalogservice\?`
		scanner = `^- - no route \d+ request`
	)
	screen := expect("", `\ACLIENT .*\n`+empty, refused, ok, typo, scanner, "!not watched", "!secret")
	t.Logf("$ minato flows\n%s", screen)
	for line := range strings.SplitSeq(screen, "\n") {
		if layout.Width(line) > 100 {
			t.Errorf("%q is too wide", line)
		}
	}

	expect("--kubeconfig "+w.Kubeconfig(), empty, refused, typo, "!not watched")
	expect("-n blog", empty, "!shop/site", "!"+typo, "!"+scanner)
	expect("shop/catalogservice", ok, typo, "!"+refused, "!"+empty)
	expect("--node node1", typo)
	expect("--node node2", "!"+typo)
	expect("| cat", `\ACLIENT .*\n`+empty, refused, ok, typo, scanner)
	expect("-n blog | cat", empty, "!shop/site", "!"+typo, "!"+scanner)
	expect("-v | cat", `\ANODE PROTO`, "!Ingress", "!unknown name")
	expect("-v --l7 | cat", `\ANODE PROTO`, refused, typo)
	expect("-o json", `"frontend":`, `!"event":`)
	expect("-o json --l7", `"frontend":`, `"route":"blog/posts","port":80,"cause":"no_endpoint"`, `"event":"failedName"`,
		"!secret")

	// The reports need the permission that flows needs.
	wantText(t, w.Kubectl(t, "get", "--raw", "/minato/observed"), "no_endpoint")
	for _, path := range []string{"/minato/flows", "/minato/observed"} {
		wantText(t, w.Shell("/", "kubectl --as=visitor get --raw "+path).Stderr, "Forbidden")
	}
}
