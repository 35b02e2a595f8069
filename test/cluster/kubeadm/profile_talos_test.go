//go:build linux

package kubeadm

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/yaml"
)

// talos imitates Talos 1.13. The real talosctl generates, patches and validates the machine configurations.
type talos struct{ *profile }

const talosInventory = "talos-bootstrap-manifests-inventory"

type machineConfig struct {
	Machine struct{ NodeLabels map[string]string }
	Cluster struct {
		Proxy, CoreDNS struct{ Disabled bool }
		APIServer      struct{ AdmissionControl json.RawMessage }
	}
}

func newTalos(t *testing.T) talos {
	c := talos{newProfile(t, Default.PodCIDR)}
	c.install(t, "real-talosctl", "#!/bin/sh\nexec "+fromConda(t, "talosctl", "")+` "$@"`)
	c.install(t, "talosctl", readFile(t, "testdata/distributions/talosctl"))
	c.react = func(t *testing.T, _ *Machine) { c.sync(t, false) }
	return c
}

// bootstrap applies the configurations that a command generates.
func (c talos) bootstrap(t *testing.T, generate string) {
	c.paste(t, c.Outside, generate+"\nmv controlplane.yaml "+c.Nodes[0].Addr+".yaml; mv worker.yaml "+c.Nodes[1].Addr+".yaml")
	admission := c.write(t, "admission.json", fmt.Sprintf(`{"apiVersion": "apiserver.config.k8s.io/v1",
		"kind": "AdmissionConfiguration", "plugins": %s}`, c.config(t).Cluster.APIServer.AdmissionControl))
	c.killAPI(t)
	c.startAPI(t, "--admission-control-config-file="+admission)
	c.markNodes(t, `echo 'PRETTY_NAME="Talos (v1.13.9)"' >/etc/os-release`, "osImage", "Talos (v1.13.9)")
	c.Kubectl(t, "create", "configmap", "--namespace=kube-system", talosInventory, "--from-literal=_default__Namespace=")
	c.sync(t, false)
}

func (c talos) configText(t *testing.T, n *Machine) string {
	return readFile(t, filepath.Join(c.home, n.Addr+".yaml"))
}

func (c talos) config(t *testing.T) (config machineConfig) {
	if err := yaml.Unmarshal([]byte(c.configText(t, c.Control)), &config); err != nil {
		t.Fatal(err)
	}
	return config
}

// sync does what a control plane does at a boot and after a patch: it creates the objects that are neither in the
// cluster nor in the inventory. An upgrade applies all, and deletes those of the inventory that are disabled.
func (c talos) sync(t *testing.T, upgrade bool) {
	t.Helper()
	config, configMaps := c.config(t), c.api.CoreV1().ConfigMaps("kube-system")
	inventory, err := configMaps.Get(t.Context(), talosInventory, metav1.GetOptions{})
	if err != nil {
		t.Fatal(err)
	}
	for program, disabled := range map[string]bool{"kube-proxy": config.Cluster.Proxy.Disabled,
		"coredns": config.Cluster.CoreDNS.Disabled} {
		manifest := c.manifestOf(t, program, "REPLICAS", "replicas: 2", "PLUGINS", "health {\n        lameduck 5s\n      }")
		for text := range strings.SplitSeq(manifest, "\n---\n") {
			var o metav1.PartialObjectMetadata
			if err := yaml.Unmarshal([]byte(text), &o); err != nil {
				t.Fatal(err)
			}
			key := strings.Join([]string{o.Namespace, o.Name, o.GroupVersionKind().Group, o.Kind}, "_")
			switch _, listed := inventory.Data[key]; {
			case disabled && listed && upgrade:
				c.send(t, "delete", text)
				delete(inventory.Data, key)
			case !disabled && (upgrade || !listed):
				if upgrade || c.Kubectl(t, "get", o.Kind, o.Name, "--namespace=kube-system", "--ignore-not-found") == "" {
					c.send(t, "apply --server-side --force-conflicts --field-manager=talos", text)
				}
				inventory.Data[key] = ""
			}
		}
	}
	if _, err := configMaps.Update(t.Context(), inventory, metav1.UpdateOptions{}); err != nil {
		t.Fatal(err)
	}
	for key, value := range config.Machine.NodeLabels {
		c.Kubectl(t, "label", "--overwrite", "node", c.Control.Name, key+"="+value)
	}
}

// expectHealth has the rule of `talosctl health`: a workload with one of two labels needs ready pods with that label,
// at least one and as many as it wants.
func (c talos) expectHealth(t *testing.T) {
	t.Helper()
	for kind, label := range map[string]string{"daemonsets": "k8s-app=kube-proxy", "deployments": "k8s-app=kube-dns"} {
		wanted := c.Kubectl(t, "get", kind, "--namespace=kube-system", "--selector="+label,
			"--output=jsonpath={.items[*].spec.replicas}{.items[*].status.desiredNumberScheduled}")
		pods, err := c.api.CoreV1().Pods("kube-system").List(t.Context(), metav1.ListOptions{LabelSelector: label})
		if err != nil {
			t.Fatal(err)
		}
		live, ready := 0, 0
		for _, p := range pods.Items {
			if p.DeletionTimestamp == nil && p.Status.Phase == corev1.PodRunning {
				live++
			}
			if p.DeletionTimestamp == nil && runsSince(p, time.Time{}) {
				ready++
			}
		}
		if wanted != "" && (ready == 0 || ready != live || wanted != fmt.Sprint(ready)) {
			t.Errorf("talosctl health wants %s pods with %s, and %d of %d are ready", wanted, label, ready, live)
		}
	}
}

func (c talos) upgrade(t *testing.T) {
	t.Helper()
	c.release++
	c.sync(t, true)
}

func TestTalos(t *testing.T) {
	c := newTalos(t)
	c.bootstrap(t, "talosctl gen config home https://"+c.Control.Addr+":6443")
	c.startWeb(t)
	dns := func() string {
		return c.Kubectl(t, "get", "--namespace=kube-system", "service/kube-dns", "configmap/coredns",
			"--output=jsonpath={..uid} {..clusterIP} {..Corefile}")
	}
	before, steps := dns(), c.check(t, "talos.md", `Pod Security enforces "baseline:latest"`)
	c.losslessly(t, "the steps and an upgrade", c.ways(t, "web", clusterIP, nodePort), func() {
		c.follow(t, append(steps.Move, steps.Optional...)...)
		c.expectHealth(t)
		c.upgrade(t)
		c.expectHealth(t)
	})
	if !strings.Contains(c.configText(t, c.Nodes[1]), "- 10262\n") {
		t.Error("the worker's firewall has no rule for heartbeats")
	}
	c.expectRefusal(t, "only the agents forward", c.program(t, "helm"), "upgrade", "minato", chart(),
		"--namespace=minato-system", "--reuse-values", "--set=agent.components={loadbalancer}")

	t.Log("all nodes reboot")
	since := time.Now()
	for _, n := range c.Nodes {
		c.Reboot(t, n)
	}
	c.awaitPods(t, since)
	c.sync(t, false)
	c.expectAlone(t)
	c.expectVerified(t)

	c.losslessly(t, "roll back", c.ways(t, "web", clusterIP, nodePort), func() { c.follow(t, steps.Rollback...) })
	c.expectHealth(t)
	c.expectNoTables(t)
	if after := dns(); after != before {
		t.Errorf("the DNS Service and the Corefile were\n%s\nand are\n%s", before, after)
	}
}

func TestNewTalos(t *testing.T) {
	c := newTalos(t)
	c.bootstrap(t, c.fromPage(t, "talos.md", "A new cluster"))
	c.follow(t, c.check(t, "talos.md", "clusterIP: 10.96.0.10").Move...)
	c.upgrade(t)
	c.startWeb(t)
	c.expectAlone(t)
	c.expectHealth(t)
}
