//go:build linux

package kubeadm

import (
	"regexp"
	"testing"

	"minato/test/kit/world"
)

// TestHTTP3 replaces the Ingress pods while Chromium uses an Ingress and a Gateway over HTTP/3.
func TestHTTP3(t *testing.T) {
	layout := Default
	layout.Nodes, layout.Compact, layout.Addons = layout.Nodes[:2], true, true
	c := NewWith(t, layout, "nginx:1.12")
	c.pushAgent(t)
	c.Kubectl(t, "apply", "--filename="+c.edit(t, readFile(t, "testdata/web.yaml"), "listen 80;",
		"listen 80; add_header Access-Control-Allow-Origin *; add_header Timing-Allow-Origin *;"))
	c.installChart(t, "--set=ingress.http3=true", "--wait")
	c.offerGateways(t)
	certificate := world.Certificate(t, "gateway.test", "ingress.test")
	c.Kubectl(t, "create", "secret", "tls", "site", "--cert="+certificate+"/tls.crt", "--key="+certificate+"/tls.key")
	c.Kubectl(t, "apply", "--filename="+c.write(t, "site.yaml", world.HTTP3Site))
	c.Kubectl(t, "patch", "ingressclass", "minato", "--patch",
		`{"spec": {"parameters": {"kind": "ConfigMap", "scope": "Namespace", "namespace": "default", "name": "p"}}}`)
	addresses := map[string]string{}
	for kind, path := range map[string]string{
		"gateway": "jsonpath={.status.addresses[0].value}", "ingress": "jsonpath={.status.loadBalancer.ingress[0].ip}",
	} {
		host := kind + ".test"
		c.Kubectl(t, "wait", "--timeout=2m", "--for="+path, kind+"/site")
		addresses[host] = c.Kubectl(t, "get", "--output="+path, kind+"/site")
		c.Outside.Eventually(t, "curl", "-sfk", "-m", "2", "--resolve", host+":443:"+addresses[host], "https://"+host)
	}
	rollOut := func(t *testing.T) {
		b := world.BrowseOverHTTP3(t, c.Outside.NS, certificate, addresses)
		old := regexp.MustCompile(`pod/minato-ingress-\S+`).FindAllString(
			c.Kubectl(t, "get", "pods", "--namespace=minato-system", "--output=name"), -1)
		b.ExpectNoLoss(t, func() {
			c.Kubectl(t, "rollout", "restart", "--namespace=minato-system", "deployment/minato-ingress")
			c.Kubectl(t, append([]string{"wait", "--namespace=minato-system", "--for=delete", "--timeout=5m"}, old...)...)
		})
	}
	t.Run("beside kube-proxy", rollOut)
	c.minato(t, "migrate", "cluster", "--switch=proxy")
	t.Run("alone", rollOut)
	world.BrowseOverHTTP3(t, c.Outside.NS, certificate, addresses) // one that was rejected stays with TCP for minutes
}
