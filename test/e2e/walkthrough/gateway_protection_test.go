//go:build linux

package walkthrough

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
	"minato/test/kit/world"
)

// protectedSite has an open rule beside the protected one, so a request that falls through reaches the same backend.
const protectedSite = `
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: edge},
 spec: {gatewayClassName: minato, listeners: [{name: http, port: 80, protocol: HTTP}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: site},
 spec: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: site, port: 80}]},
  {matches: [{path: {value: /admin}}], backendRefs: [{name: site, port: 80}],
   filters: [{type: ExtensionRef, extensionRef: {group: "", kind: ConfigMap, name: staff}}]}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: site}, spec: {ports: [{port: 80}]}}
---
{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: IPv4, ports: [{port: 8090}],
 metadata: {name: site, labels: {kubernetes.io/service-name: site}},
 endpoints: [{addresses: [` + netnstest.InternetAddr + `]}]}`

// protectionClient sends requests from the host to a Gateway.
type protectionClient struct {
	*http.Client
	addr string
}

// get returns the status of a request with the password of the user ada, or 0 if there is no response.
func (c protectionClient) get(ctx context.Context, path, password string) int {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+c.addr+path, nil)
	if err != nil {
		return 0
	}
	if password != "" {
		req.SetBasicAuth("ada", password)
	}

	res, err := c.Do(req)
	if err != nil {
		return 0
	}
	defer res.Body.Close()
	_, _ = io.Copy(io.Discard, res.Body) // lets the client reuse the connection
	return res.StatusCode
}

func TestNoForbiddenRequestPassesWhileProtectionChangesAndTheProxyRestarts(t *testing.T) {
	t.Parallel()
	w := world.Start(t, world.Config{Up: []string{"--nodes", "1"}, IPv4: "the backend has an IPv4 address"})

	var passed, refused atomic.Int64
	countForbidden := func(_ http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/admin/forbidden" {
			passed.Add(1)
		}
	}
	w.Internet.Serve(t, world.At(netnstest.InternetAddr, 8090), http.HandlerFunc(countForbidden))

	apply := func(manifest string) {
		if r := w.Shell("/", "echo '---\n"+manifest+"' | kubectl apply -f -"); r.Err != nil {
			t.Fatalf("%v\n%s", r.Err, r.Output())
		}
	}
	apply(protectedSite)

	transport := &http.Transport{DialContext: w.Host.DialContext, MaxIdleConnsPerHost: 4}
	defer transport.CloseIdleConnections()
	client := protectionClient{Client: &http.Client{Transport: transport, Timeout: 2 * time.Second}}
	poll.OKWithin(t, podTime, func() error {
		client.addr = w.Kubectl(t, "get", "gateway/edge", "-o", "jsonpath={.status.addresses[0].value}")
		_, err := netip.ParseAddr(client.addr)
		return err
	})

	// No version of the ConfigMap admits a request without a password, or with a wrong one. The first password is wrong
	// from the moment at which the proxy is known to have its successor.
	var wrongPassword atomic.Pointer[string]
	wrongPassword.Store(new("wrong"))
	ctx, stop := context.WithCancel(t.Context())
	var load sync.WaitGroup
	defer load.Wait()
	defer stop()
	for range 2 {
		load.Go(func() {
			for ctx.Err() == nil {
				for _, password := range []string{"", *wrongPassword.Load()} {
					if client.get(ctx, "/admin/forbidden", password) == 0 {
						time.Sleep(time.Millisecond) // the proxy is down
					} else {
						refused.Add(1)
					}
				}
			}
		})
	}

	// expect waits for the status of a request with a password, for the cause in the route's status, and for more load.
	expect := func(password string, status int, cause string) {
		t.Helper()
		poll.OKWithin(t, podTime, func() error {
			open, admin := client.get(ctx, "/", ""), client.get(ctx, "/admin", password)
			conditions := w.Kubectl(t, "get", "httproute/site", "-o", "jsonpath={.status.parents[0].conditions}")
			if open != http.StatusOK || admin != status || !strings.Contains(conditions, cause) {
				return fmt.Errorf("/: %d, /admin: %d, want %d and %q in %s", open, admin, status, cause, conditions)
			}
			return nil
		})

		enough := refused.Load() + 200
		poll.OKWithin(t, podTime, func() error {
			if refused.Load() < enough {
				return fmt.Errorf("only %d of %d requests were answered", refused.Load(), enough)
			}
			return nil
		})
		if passed.Load() > 0 {
			t.Fatalf("%d forbidden requests have reached the backend", passed.Load())
		}
	}
	setData := func(data string) {
		apply("{apiVersion: v1, kind: ConfigMap, metadata: {name: staff}, data: {" + data + "}}")
	}
	setPassword := func(password string) {
		apply(`{apiVersion: v1, kind: Secret, metadata: {name: users}, stringData: {auth: "ada:{PLAIN}` + password + `"}}`)
	}
	const basicAuth, valid = "auth-type: basic, auth-secret: users", "all references are valid"

	expect("first", 500, "there is no such ConfigMap")
	setData(basicAuth)
	expect("first", 500, "there is no such Secret")
	setPassword("first")
	expect("first", 200, valid)

	setPassword("second")
	expect("second", 200, valid)
	wrongPassword.Store(new("first"))

	mustVerb(t, w, "up", "--replace", "--detach")
	expect("second", 200, valid)
	w.Kill(t)
	mustVerb(t, w, "up", "--detach")
	expect("second", 200, valid)

	setData("allowlist-source-range: 233.252.0.0/24")
	expect("second", 403, valid)
	setData("allowlist: 233.252.0.0/24")
	expect("second", 500, "key allowlist is unknown")
	setData(basicAuth)
	expect("second", 200, valid)

	w.Kubectl(t, "delete", "secret/users")
	expect("second", 500, "there is no such Secret")
	setPassword("third")
	expect("third", 200, valid)

	w.Kubectl(t, "delete", "configmap/staff")
	expect("third", 500, "there is no such ConfigMap")
	mustVerb(t, w, "up", "--replace", "--detach")
	expect("third", 500, "there is no such ConfigMap")
	setData(basicAuth)
	expect("third", 200, valid)
	t.Logf("%d forbidden requests were refused", refused.Load())
}
