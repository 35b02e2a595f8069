//go:build linux

package kubeadm

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"

	"minato/test/kit/load"
	"minato/test/kit/world"
)

// takeOverValues has a class of the chart. Its pods run on another node than ingress-nginx, so that an address with
// policy Local has to change its node.
const takeOverValues = `
    CLASS:
      createClass: false
      replicas: 1
      nodeSelector: {kubernetes.io/hostname: node2}
      tcpPorts: [22]
      service: {type: ClusterIP}
      config:
        take-over-class: CLASS
        take-over-configmap: ingress-nginx/RELEASE-controller
        take-over-flag: [--tcp-services-configmap=ingress-nginx/RELEASE-tcp]
`

// Two installations of ingress-nginx move to minato and back, while clients open new connections to their addresses.
// ingress-nginx is imitated: see testdata/ingress-nginx.yaml. minato's agents forward the Services and announce the
// addresses.
func TestTakeOver(t *testing.T) {
	c := startEdge(t)
	values, addresses := "ingress:\n  enabled: true\n  classes:\n    minato: null", map[string]string{}
	var pages []page
	for _, i := range []struct{ class, release, policy, address string }{
		{"nginx", "ingress-nginx", "Local", "172.30.0.200"}, {"internal", "internal", "Cluster", "172.30.0.201"},
	} {
		words := strings.NewReplacer("CLASS", i.class, "RELEASE", i.release, "POLICY", i.policy, "ADDRESS", i.address)
		c.Kubectl(t, "apply", "-f", c.write(t, "nginx.yaml", words.Replace(readFile(t, "testdata/ingress-nginx.yaml"))))
		c.Kubectl(t, "patch", "ingress", i.class, "--subresource=status", "--type=merge", "--patch",
			fmt.Sprintf(`{"status":{"loadBalancer":{"ingress":[{"ip":%q}]}}}`, i.address))
		values, addresses[i.class] = values+words.Replace(takeOverValues), i.address
		host := i.class + ".test"
		pages = append(pages, page{i.address + ":80", "http://" + host}, page{i.address + ":443", "https://" + host},
			page{i.address + ":22", "http://" + host})
	}
	c.awaitPages(t, pages)
	stopWatching := c.expectOnlyStatus(t, addresses)
	defer stopWatching()

	c.underLoad(t, "install", pages, []string{imitation}, func() { c.upgradeChart(t, values) })
	c.underLoad(t, "switch", pages, []string{imitation, own}, func() { c.minato(t, "migrate", "cluster", "--switch=ingress") })
	c.underLoad(t, "replace minato's pods", pages, []string{own}, func() {
		c.Kubectl(t, "rollout", "restart", "--namespace=minato-system", "deployments")
		c.Kubectl(t, "wait", "--namespace=minato-system", "--for=delete", "--timeout=5m", "pods",
			"--selector=app.kubernetes.io/name=minato-ingress,pod-template-hash in ("+c.oldTemplates(t)+")")
	})
	c.expectMoved(t, addresses)
	c.underLoad(t, "revert", pages, []string{imitation, own}, func() { c.minato(t, "migrate", "cluster", "--revert=ingress") })
	c.underLoad(t, "remove minato's pods", pages, []string{imitation}, func() {
		c.upgradeChart(t, "ingress: {enabled: false}")
	})
	if _, err := c.Outside.Try(c.kubectl("label", "ingress", "nginx", "validated=yes")...); err == nil ||
		!strings.Contains(err.Error(), "failed calling webhook") {
		t.Errorf("the webhook of ingress-nginx does not count again: %v", err)
	}
	c.Kubectl(t, "delete", "--dry-run=server", "namespace", "ingress-nginx")

	t.Log("without the switch, the imitation does remove the address when it ends")
	stopWatching()
	c.Kubectl(t, "scale", "--namespace=ingress-nginx", "deployment/ingress-nginx-controller", "--replicas=0")
	c.Kubectl(t, "wait", "--namespace=ingress-nginx", "--for=delete", "--timeout=5m", "pods",
		"--selector=app.kubernetes.io/instance=ingress-nginx")
	if status := c.Kubectl(t, "get", "ingress", "nginx", "--output=jsonpath={.status}"); strings.Contains(status, "ip") {
		t.Errorf("the Ingress still has the status %s", status)
	}
}

// startEdge starts a cluster with testdata/web.yaml, load balancer addresses, and what the imitation needs.
func startEdge(t *testing.T) *Cluster {
	layout := Default
	layout.Nodes, layout.Compact, layout.Addons = layout.Nodes[:2], true, false
	c := NewWith(t, layout, "nginx:1.12", "registry.k8s.io/nginx-slim:0.24")
	c.pushAgent(t)
	c.Kubectl(t, "label", "node", c.Control.Name, "node.kubernetes.io/exclude-from-external-load-balancers-")
	c.Kubectl(t, "apply", "-f", "testdata/web.yaml", "-f", "../../../deploy/crds.yaml")
	c.Kubectl(t, "wait", "--for=condition=Established", "crd", "--all")
	c.Kubectl(t, "apply", "-f", c.edit(t, readFile(t, "testdata/pool.yaml"), "ADDRESS/32", "172.30.0.200/29"))
	c.installChart(t, "--set=agent.components={proxy,loadbalancer},dns.enabled=false,ingress.enabled=false")
	certificate := world.Certificate(t, "imitation")
	c.Kubectl(t, "create", "namespace", "ingress-nginx")
	c.Kubectl(t, "create", "secret", "tls", "imitation", "--namespace=ingress-nginx",
		"--cert="+certificate+"/tls.crt", "--key="+certificate+"/tls.key")
	return c
}

func (c *Cluster) upgradeChart(t *testing.T, values string) {
	t.Helper()
	c.helm(t, "upgrade", "minato", chart(), "--namespace=minato-system", "--reset-then-reuse-values",
		"--wait", "--values="+c.write(t, "values.yaml", values))
}

// oldTemplates returns the hashes of the first ReplicaSets of minato's Deployments.
func (c *Cluster) oldTemplates(t *testing.T) string {
	t.Helper()
	return strings.Join(strings.Fields(c.Kubectl(t, "get", "replicasets", "--namespace=minato-system", "--output=jsonpath="+
		`{.items[?(@.metadata.annotations.deployment\.kubernetes\.io/revision=="1")].metadata.labels.pod-template-hash}`)), ",")
}

// expectMoved checks what holds while minato has the addresses.
func (c *Cluster) expectMoved(t *testing.T, addresses map[string]string) {
	t.Helper()
	if pods := c.Kubectl(t, "get", "pods", "--namespace=ingress-nginx", "--output=name"); strings.Contains(pods, "pod/") {
		t.Errorf("ingress-nginx still has pods:\n%s", pods)
	}
	c.Kubectl(t, "create", "ingress", "new", "--class=nginx", "--rule=new.test/*=web:80")
	c.Kubectl(t, "label", "ingress", "new", "validated=yes")
	c.Kubectl(t, "wait", "ingress/new", "--timeout=1m",
		"--for=jsonpath={.status.loadBalancer.ingress[0].ip}="+addresses["nginx"])
	c.Kubectl(t, "delete", "ingress", "new")

	for _, object := range []string{"namespace/ingress-nginx", "service/ingress-nginx-controller",
		"configmap/ingress-nginx-controller", "configmap/internal-tcp"} {
		if _, err := c.Outside.Try(c.kubectl("delete", "--dry-run=server", "--namespace=ingress-nginx", object)...); err == nil ||
			!strings.Contains(err.Error(), "minato needs this object") {
			t.Errorf("%s can be deleted: %v", object, err)
		}
	}

	c.expectInUse(t, "--namespace=ingress-nginx", "ingressclass/nginx")

	const stranger = "172.30.0.8"
	c.Outside.Run(t, "ip", "address", "add", stranger+"/24", "dev", "eth0")
	c.Outside.Run(t, "curl", "-sf", "-m", "10", "--interface", stranger, c.Nodes[0].Addr+nodePort)
	for class, address := range addresses {
		if _, err := c.Outside.Try("curl", "-s", "-m", "3", "--interface", stranger, address); err == nil {
			t.Errorf("class %s answers a client outside of its source ranges", class)
		}
	}
	if by, err := c.fetch(page{addresses["nginx"] + ":80", "http://internal.test"}); err == nil {
		t.Errorf("%s answers for a host of the class internal at the other address", by)
	}
}

// expectOnlyStatus watches the Ingresses as external-dns does. They must never show another address than that of their
// class, nor lose it.
func (c *Cluster) expectOnlyStatus(t *testing.T, addresses map[string]string) (stop func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	changes, err := kubernetes.NewForConfigOrDie(c.REST(t)).NetworkingV1().Ingresses("").Watch(ctx, metav1.ListOptions{})
	if err != nil {
		t.Fatal(err)
	}
	var watching sync.WaitGroup
	watching.Go(func() {
		shown := map[string]bool{}
		for change := range changes.ResultChan() {
			if i, ok := change.Object.(*networkingv1.Ingress); ok {
				name, status := i.Namespace+"/"+i.Name, i.Status.LoadBalancer.Ingress
				if len(status) == 0 && !shown[name] {
					continue
				}
				if shown[name] = true; len(status) != 1 || status[0].IP != addresses[*i.Spec.IngressClassName] {
					t.Errorf("%s: Ingress %s has the status %v", time.Now().Format(time.TimeOnly), name, status)
				}
			}
		}
		if ctx.Err() == nil || len(shown) == 0 {
			t.Errorf("the watch of the Ingresses has ended early, after seeing %v", shown)
		}
	})
	return func() { cancel(); watching.Wait() }
}

// page is a URL, and the address at which a client asks for it.
type page struct{ address, url string }

// The proxies that can answer.
const imitation, own = "ingress-nginx", "minato"

// fetch gets a page of testdata/web.yaml by a new connection from outside, and returns which proxy has passed it on.
func (c *Cluster) fetch(p page) (proxy string, err error) {
	client := http.Client{Timeout: 10 * time.Second, Transport: &http.Transport{DisableKeepAlives: true,
		TLSClientConfig: &tls.Config{InsecureSkipVerify: true},
		DialContext: func(ctx context.Context, network, _ string) (net.Conn, error) {
			return c.Outside.NS.DialContext(ctx, network, p.address)
		}}}
	answer, err := client.Get(p.url)
	if err != nil {
		return "", err
	}
	defer answer.Body.Close()
	if body, err := io.ReadAll(answer.Body); err != nil || !strings.HasPrefix(string(body), "web-") {
		return "", fmt.Errorf("status %d with %q: %v", answer.StatusCode, body, err)
	}
	if answer.Header.Get("X-Imitation") != "" {
		return imitation, nil
	}
	return own, nil
}

func (c *Cluster) awaitPages(t *testing.T, pages []page) {
	t.Helper()
	c.awaitPods(t, time.Time{})
	for _, p := range pages {
		c.Outside.Eventually(t, "curl", "-sfk", "-m", "2", "--connect-to", "::"+p.address, p.url)
	}
}

// underLoad makes a change, during which no request may fail. Each page must come from exactly these proxies.
func (c *Cluster) underLoad(t *testing.T, name string, pages []page, proxies []string, change func()) {
	t.Helper()
	t.Log(time.Now().Format(time.TimeOnly), name)
	const rate, clients = 120, 4 // requests a second for all pages together; clients for each page
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var loads []*load.Load
	for _, p := range pages {
		loads = append(loads, load.Repeat(ctx, rate/len(pages), clients, p.url+" at "+p.address,
			func(int) (string, error) {
				proxy, err := c.fetch(p)
				if err != nil {
					c.logFlows(t, p.address)
				}
				return proxy, err
			}))
	}
	change()
	cancel()
	for _, l := range loads {
		l.Wait()
		t.Log(l, l.Answered())
		if got := slices.Sorted(maps.Keys(l.Answered())); len(l.Failed()) > 0 || !slices.Equal(got, proxies) {
			t.Errorf("%s: %d requests for %s failed; %v answered, want %v", name, len(l.Failed()), l.Address, got, proxies)
		}
	}
}
