//go:build linux

package kubeadm

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"
)

// TestControlPlanes takes a cluster with Flannel, keepalived and three control planes through its life, under load.
func TestControlPlanes(t *testing.T) {
	layout := Default
	layout.Compact, layout.Addons, layout.Flannel, layout.Endpoint = true, true, true, within(layout.LAN, 0, 200)
	c := NewWith(t, layout, "nginx:1.12")
	_, source := c.pushPrevious(t)
	c.pushAgent(t)
	doomed := c.Nodes[2]
	c.Kubectl(t, "cordon", doomed.Name)
	c.startWeb(t)
	c.Kubectl(t, "uncordon", doomed.Name)
	helm := func(chart, tag string) {
		c.helm(t, "upgrade", "--install", "minato", chart, "--namespace=minato-system", "--create-namespace",
			"--set=controller.createPoolCRDs=true,image.repository="+c.agentImage()+",image.tag="+tag)
		for _, namespace := range []string{"minato-system", "kube-system"} {
			c.Kubectl(t, "rollout", "status", "--namespace="+namespace, "daemonset,deployment", "--timeout=5m")
		}
	}
	c.losslessly(t, "install the last release, switch and update", c.ways(t, "web", clusterIP, nodePort), func() {
		helm(filepath.Join(source, "deploy/chart"), previousTag)
		c.minato(t, "migrate", "cluster", "--switch=proxy,dns")
		helm(chart(), agentTag())
	})
	c.expectAlone(t)

	t.Log("a pool that ends with the address of the API")
	front := within(layout.LAN, 0, 199)
	c.Kubectl(t, "apply", "--filename=testdata/ingress.yaml",
		"--filename="+c.edit(t, readFile(t, "testdata/pool.yaml"), "ADDRESS/32", front+"-"+layout.Endpoint))
	c.Outside.Eventually(t, "curl", "-sf", "-m", "2", front)
	doomed.Eventually(t, "sh", "-c", "ip address | grep -w "+layout.Endpoint)

	c.Nodes = c.Nodes[:2]
	living := c.ways(t, "web", clusterIP, nodePort)
	c.expectNoLoss(t, living, func() {
		t.Log(time.Now().Format(time.TimeOnly), "a control plane is lost")
		doomed.SwitchOff(t)
		c.Outside.Eventually(t, c.kubectl("get", "--raw=/readyz", "--server=https://"+layout.Endpoint+":6443",
			"--request-timeout=2s")...)
		c.awaitNewService(t, "10.96.0.90")
		c.Outside.Eventually(t, "curl", "-sf", "-m", "2", front)
		c.Outside.Eventually(t, c.kubectl("wait", "node/"+doomed.Name, "--for=condition=Ready=Unknown")...)
		c.expectRefusal(t, doomed.Name, os.Getenv("MINATO_BIN"), "doctor")
		c.Kubectl(t, "delete", "node", doomed.Name)

		t.Log(time.Now().Format(time.TimeOnly), "etcd is copied and restored")
		restore := c.copyEtcd(t)
		c.shell(t, `for i in $(seq 1000); do echo "{\"apiVersion\": \"v1\", \"kind\": \"ConfigMap\",
			\"metadata\": {\"name\": \"c$i\"}}"; done | kubectl create -f -`) // so that the copy does not catch up
		c.awaitNewService(t, "10.96.0.91")
		restore()
		c.awaitNewService(t, "10.96.0.92")
		for _, n := range c.Nodes {
			n.Eventually(t, "sh", "-c", "! nft list table ip minato | grep -w 10.96.0.91")
		}
		c.awaitPods(t, time.Time{})
	})

	c.Kubectl(t, "delete", "--filename=testdata/ingress.yaml")
	c.Kubectl(t, "delete", "ipaddresspools", "--namespace=metallb-system", "--all")
	c.losslessly(t, "go back", living, func() {
		c.minato(t, "migrate", "cluster", "--revert=proxy,dns")
		c.helm(t, "uninstall", "minato", "--namespace=minato-system")
	})
	c.expectNoTables(t)
}

// awaitNewService gives the pods of web another Service, and waits until it works on every node.
func (c *Cluster) awaitNewService(t *testing.T, addr string) {
	t.Helper()
	start := time.Now()
	c.Outside.Eventually(t, c.kubectl("apply", "--filename="+c.write(t, "new.yaml", fmt.Sprintf(`apiVersion: v1
kind: Service
metadata: {name: at-%s}
spec: {clusterIP: %s, selector: {app: web}, ports: [{port: 80}]}`, strings.ReplaceAll(addr, ".", "-"), addr)))...)
	for _, n := range c.Nodes {
		n.Eventually(t, "curl", "-sf", "-m", "1", addr)
	}
	t.Logf("a new Service works after %s", time.Since(start).Round(time.Second))
}

// expectRefusal runs a command of an administrator, which must fail with some words.
func (c *Cluster) expectRefusal(t *testing.T, words string, argv ...string) {
	t.Helper()
	out, err := c.Outside.Try(append(argv, "--kubeconfig="+c.Kubeconfig("admin"))...)
	if t.Log(out, err); err == nil || !strings.Contains(err.Error(), words) {
		t.Fatalf("%v did not fail with %q", argv, words)
	}
}

// TestNewCluster installs the chart before Flannel, on a cluster that never had kube-proxy or CoreDNS.
func TestNewCluster(t *testing.T) {
	for _, version := range []string{oldestVersion, kubernetesVersion} {
		t.Run(version, func(t *testing.T) {
			layout := Default
			layout.Nodes, layout.Compact, layout.Flannel, layout.Version = layout.Nodes[:2], true, true, version
			c := NewWith(t, layout, "nginx:1.12")
			c.pushAgent(t)
			c.Kubectl(t, "cordon", c.Nodes[1].Name) // as if it became Ready later
			c.installChart(t, "--set=dns.serve=true,dns.clusterIP="+layout.dns())
			c.StartFlannel(t)
			c.awaitPods(t, time.Time{})
			c.Kubectl(t, "uncordon", c.Nodes[1].Name)
			c.minato(t, "verify")

			doctor := []string{os.Getenv("MINATO_BIN"), "doctor", "--kubeconfig=" + c.Kubeconfig("admin")}
			cures := regexp.MustCompile("`(kubectl delete pod [^`]*)`")
			report := c.Outside.Run(t, doctor...)
			if t.Log(report); !cures.MatchString(report) {
				t.Error("doctor does not warn that the pods share a node")
			}
			for _, cure := range cures.FindAllStringSubmatch(report, -1) {
				c.shell(t, cure[1])
			}
			c.awaitPods(t, time.Time{})
			if report := c.Outside.Eventually(t, doctor...); cures.MatchString(report) {
				t.Errorf("the cure has not helped:\n%s", report)
			}

			t.Log("without the Leases, as with Argo CD")
			c.shell(t, "kubectl delete leases -n minato-system --all && kubectl delete lease -n kube-system minato-dns")
			c.Outside.Eventually(t, c.kubectl("get", "lease", "--namespace=minato-system", "minato-ingress")...)
			c.Outside.Eventually(t, c.kubectl("get", "lease", "--namespace=kube-system", "minato-dns")...)

			helm := []string{c.program(t, "helm"), "--namespace=minato-system"}
			c.expectRefusal(t, "uninstallGuard=false", append(helm, "upgrade", "minato", chart(), "--reuse-values",
				"--set=agent.components={loadbalancer}")...)
			c.expectRefusal(t, "--no-hooks", append(helm, "uninstall", "minato")...)
			c.expectKubeDNS(t)
			c.helm(t, "uninstall", "minato", "--namespace=minato-system", "--no-hooks")
		})
	}
}

// The rules of dead agents come before those of kube-proxy, and lead to pods that are gone.
func TestRevertWithDeadAgents(t *testing.T) {
	for mode, version := range map[string]string{"iptables": oldestVersion, "nftables": kubernetesVersion} {
		t.Run(mode, func(t *testing.T) {
			layout := Default
			layout.Nodes, layout.Compact, layout.Addons, layout.Flannel = layout.Nodes[:2], true, true, true
			layout.ProxyMode, layout.Version = mode, version
			c := NewWith(t, layout, "nginx:1.12")
			c.pushAgent(t)
			c.startWeb(t)
			c.losslessly(t, "install and switch", c.ways(t, "web", clusterIP, nodePort), func() {
				c.installChart(t, "--set=ingress.enabled=false")
				c.minato(t, "migrate", "cluster", "--switch=proxy,dns")
			})
			c.shell(t, `kubectl -n minato-system patch configmap minato-agent -p '{"data": {"agent.yaml":
				"components: [proxy, loadbalancer]\nmistake: true"}}' &&
				kubectl -n minato-system delete pods -l app.kubernetes.io/name=minato-agent &&
				kubectl delete pods -l app=web && kubectl rollout status deployment/web`)
			if _, err := c.Nodes[1].Try("curl", "-sf", "-m", "2", clusterIP); err == nil {
				t.Fatal("the rules are not stale")
			}
			c.minato(t, "migrate", "cluster", "--revert=proxy,dns")
			c.expectAnswers(t)
			c.expectKubeDNS(t)
			c.expectNoTables(t)
		})
	}
}
