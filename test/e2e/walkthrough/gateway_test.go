//go:build linux

package walkthrough

import (
	"fmt"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"minato/test/kit/poll"
	"minato/test/kit/readme"
	"minato/test/kit/world"
)

var (
	assignment = regexp.MustCompile(`^([A-Z]+)=`)
	// onlyOnce matches the commands whose second run prints something else.
	onlyOnce = regexp.MustCompile(`^kubectl (apply|create|delete) `)
	// addressAndAge matches the columns of `kubectl get gateway` that vary.
	addressAndAge = regexp.MustCompile(`(?m)\b172\.30\.0\.\d+ +| \d+(s|m\w*)$`)
)

// The sessions of the Gateway page and of its examples work as printed, in the printed order, on one cluster.
func TestGatewayExamples(t *testing.T) {
	t.Parallel()
	dir, err := filepath.Abs("../../../examples/005-gateway")
	if err != nil {
		t.Fatal(err)
	}
	session := readme.Code(t, "docs/guides/gateway.md")["console"] +
		readme.Code(t, "examples/005-gateway/README.md")["console"]
	files, _ := filepath.Glob(filepath.Join(dir, "*.yaml"))
	if len(files) == 0 {
		t.Fatalf("%s has no examples", dir)
	}
	for _, file := range files {
		wantText(t, session, "-f "+filepath.Base(file))
	}
	w := world.Start(t, world.Config{Images: []string{"nginx"}, IPv4: "the pages show IPv4"})
	variables := "export TMPDIR=" + t.TempDir()
	mask := func(s string) string { return strings.TrimSpace(addressAndAge.ReplaceAllString(s, "#")) }
	for _, command := range strings.Split("\n"+session, "\n$ ")[1:] {
		line, want, _ := strings.Cut(command, "\n")
		if m := assignment.FindStringSubmatch(line); m != nil {
			r := w.Shell(dir, variables+"; "+line+"; printf %s $"+m[1])
			if r.Stdout == "" {
				t.Fatalf("%s: the value is empty: %s", line, r.Output())
			}
			variables += " " + m[1] + "=" + r.Stdout
			continue
		}
		poll.OKWithin(t, podTime, func() error { // a change takes a moment to reach the nodes
			r := w.Shell(dir, variables+"; "+line)
			if r.Err == nil && mask(r.Output()) == mask(want) {
				return nil
			}
			err := fmt.Errorf("%s: %v; printed\n%s\nbut the page shows\n%s", line, r.Err, r.Output(), want)
			if onlyOnce.MatchString(line) {
				t.Fatal(err)
			}
			return err
		})
	}
	t.Run("APolicyOfAnotherVendorCloses", func(t *testing.T) {
		poll.OKWithin(t, podTime, func() error { // the first attempt only installs the definition
			return w.Shell("/", "echo '"+securityPolicy+"' | kubectl apply -f -").Err
		})
		w.Kubectl(t, "wait", "--for=condition=Accepted=false", "--timeout=2m", "gateway/closed")
		wantText(t, w.Kubectl(t, "get", "gateway/closed", "-o", "json"), "cannot enforce SecurityPolicy default/login")
	})
}

const securityPolicy = `---
{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition,
 metadata: {name: securitypolicies.gateway.envoyproxy.io},
 spec: {group: gateway.envoyproxy.io, scope: Namespaced, names: {kind: SecurityPolicy, plural: securitypolicies},
  versions: [{name: v1alpha1, served: true, storage: true,
   schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: closed},
 spec: {gatewayClassName: minato, listeners: [{name: http, port: 80, protocol: HTTP}]}}
---
{apiVersion: gateway.envoyproxy.io/v1alpha1, kind: SecurityPolicy, metadata: {name: login},
 spec: {oidc: {}, targetRefs: [{kind: Gateway, name: closed}]}}`
