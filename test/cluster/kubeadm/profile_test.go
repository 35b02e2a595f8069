//go:build linux

package kubeadm

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/client-go/kubernetes"
)

// profile is a cluster of kubeadm that imitates another distribution, whose own programs are not available. A user
// pastes the steps that minato prints into a shell.
type profile struct {
	*Cluster
	api     kubernetes.Interface
	home    string                     // the user's working directory, with the programs in bin
	images  string                     // the list of kubeadm
	release int                        // an upgrade raises it, which changes the templates of pods
	react   func(*testing.T, *Machine) // does what the distribution does after a step on a machine
}

// newProfile has a control plane that runs pods, a worker, and no marks of kubeadm.
func newProfile(t *testing.T, podCIDR string) *profile {
	layout := Default
	layout.Nodes, layout.Compact, layout.PodCIDR, layout.Rate = layout.Nodes[:2], true, podCIDR, 100
	c := NewWith(t, layout, "nginx:1.12")
	p := &profile{Cluster: c, api: kubernetes.NewForConfigOrDie(c.REST(t)), home: filepath.Join(c.dir, "home"),
		images: c.Kubeadm(t, "config", "images", "list", c.kubeadmConfig(t)), react: func(*testing.T, *Machine) {}}
	c.pushAgent(t)
	c.Kubectl(t, "delete", "--namespace=kube-system", "configmap", "kubeadm-config", "kubelet-config")
	for name, program := range map[string]string{"minato": os.Getenv("MINATO_BIN"), "helm": c.program(t, "helm"),
		"kubectl": c.client, "sudo": ""} {
		p.install(t, name, "#!/bin/sh\nexec "+program+` "$@"`)
	}
	// A release's user has no checkout.
	files := []string{"../../../deploy"}
	if chart := released("minato-chart.tgz"); chart != "" {
		files = []string{chart, released("metallb-crds.yaml")}
	}
	for _, file := range files {
		c.Outside.Run(t, "cp", "-r", file, p.home)
	}
	return p
}

func (p *profile) install(t *testing.T, name, script string) {
	writeFile(t, filepath.Join(p.home, "bin", name), script, 0o755)
}

// paste runs commands in the user's shell on a machine.
func (p *profile) paste(t *testing.T, m *Machine, commands string) string {
	t.Helper()
	return m.Run(t, "env", "--chdir="+p.home, "HOME="+p.home, "KUBECONFIG="+p.Kubeconfig("admin"),
		"PATH="+p.home+"/bin:"+os.Getenv("PATH"), "sh", "-ec", commands)
}

// fromPage returns the commands in a section of a page below docs/migrate, with the addresses of this cluster.
func (p *profile) fromPage(t *testing.T, page, section string) string {
	t.Helper()
	found := regexp.MustCompile("(?s)## " + section + "\n.*?```sh\n(.*?)\n```").
		FindStringSubmatch(readFile(t, "../../../docs/migrate/"+page))
	if found == nil {
		t.Fatalf("%s has no commands in the section %q", page, section)
	}
	return strings.NewReplacer("registry.example.com/minato-agent:1", p.taggedAgentImage(),
		"192.168.1.10", p.Control.Addr).Replace(found[1])
}

type printedStep struct {
	On, Text string
	Commands []string
}

type printedSteps struct{ Move, Optional, Rollback []printedStep }

// check runs the check of a page. Its report must have the words, and the same commands as its JSON.
func (p *profile) check(t *testing.T, page string, words ...string) printedSteps {
	t.Helper()
	const mayBlock = " || [ $? = 1 ]"
	command := p.fromPage(t, page, "A running cluster")
	text := p.paste(t, p.Outside, command+mayBlock)
	t.Log(text)
	var report struct{ Steps printedSteps }
	if err := json.Unmarshal([]byte(p.paste(t, p.Outside, command+" -o json"+mayBlock)), &report); err != nil {
		t.Fatal(err)
	}
	for _, step := range append(report.Steps.Rollback, report.Steps.Move...) {
		words = append(words, strings.Join(step.Commands, "\n"))
	}
	for _, want := range words {
		if !strings.Contains(text, want) {
			t.Errorf("the report lacks %q", want)
		}
	}
	return report.Steps
}

func (p *profile) follow(t *testing.T, steps ...printedStep) {
	t.Helper()
	for _, step := range steps {
		m := map[string]*Machine{"": p.Outside, "server": p.Nodes[0], "agent node": p.Nodes[1]}[step.On]
		if len(step.Commands) == 0 {
			t.Fatalf("nothing to paste: %s", step.Text)
		}
		t.Log(time.Now().Format(time.TimeOnly), step.Text)
		t.Log(p.paste(t, m, strings.Join(step.Commands, "\n")))
		p.react(t, m)
	}
}

func (p *profile) expectVerified(t *testing.T) {
	t.Helper()
	p.minato(t, "verify", "--node="+p.Nodes[0].Name+","+p.Nodes[1].Name)
	p.minato(t, "doctor")
}

// manifestOf returns the objects of a program of the distribution. Each pair of edits replaces a word.
func (p *profile) manifestOf(t *testing.T, program string, edits ...string) string {
	image := regexp.MustCompile(`\S+/` + program + `:\S+`).FindString(p.images)
	return strings.NewReplacer(append(edits, "IMAGE", image, "RELEASE", fmt.Sprint(p.release))...).
		Replace(readFile(t, "testdata/distributions/"+program+".yaml"))
}

// send gives objects to a verb of kubectl.
func (p *profile) send(t *testing.T, verb, objects string) {
	t.Helper()
	p.Kubectl(t, append(strings.Fields(verb), "--filename="+p.write(t, "objects.yaml", "---\n"+objects))...)
}

// define creates a CRD without a schema.
func (p *profile) define(t *testing.T, group, version, kind, scope string) {
	t.Helper()
	plural := strings.ToLower(kind) + "s"
	p.send(t, "create", fmt.Sprintf(`{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition,
  metadata: {name: %s.%s}, spec: {group: %[2]s, scope: %s, names: {plural: %[1]s, kind: %[4]s},
  versions: [{name: %s, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]}}`,
		plural, group, scope, kind, version))
	p.Outside.Eventually(t, p.kubectl("get", plural)...)
}

// markNodes changes what the kubelets report, and waits for a field of their nodeInfo.
func (p *profile) markNodes(t *testing.T, script, field, value string) {
	t.Helper()
	for _, n := range p.Nodes {
		n.Run(t, "sh", "-ec", script+"; "+systemctlPath+" restart kubelet")
	}
	p.Outside.Eventually(t, p.kubectl("wait", "node", "--all", "--for=jsonpath={.status.nodeInfo."+field+"}="+value)...)
}

// runBalancer calls reconcile for each load balancer, twice a second. So the next round repairs a failed request.
func (p *profile) runBalancer(t *testing.T, reconcile func(context.Context, *corev1.Service)) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() {
		wait.UntilWithContext(ctx, func(ctx context.Context) {
			list, err := p.api.CoreV1().Services("").List(ctx, metav1.ListOptions{FieldSelector: "spec.type=LoadBalancer"})
			for i := 0; err == nil && i < len(list.Items); i++ {
				reconcile(ctx, &list.Items[i])
			}
		}, 500*time.Millisecond)
	})
	t.Cleanup(running.Wait)
	return func() { cancel(); running.Wait() }
}

func (p *profile) setAddresses(ctx context.Context, s *corev1.Service, addrs ...string) error {
	s.Status.LoadBalancer.Ingress = nil
	for _, addr := range addrs {
		s.Status.LoadBalancer.Ingress = append(s.Status.LoadBalancer.Ingress, corev1.LoadBalancerIngress{IP: addr})
	}
	_, err := p.api.CoreV1().Services(s.Namespace).UpdateStatus(ctx, s, metav1.UpdateOptions{})
	return err
}

func (p *profile) createPool(t *testing.T) {
	t.Helper()
	p.Outside.Eventually(t, p.kubectl("apply", "--filename=../../../deploy/crds.yaml", "--filename="+
		p.edit(t, readFile(t, "testdata/pool.yaml"), "ADDRESS/32", "172.30.0.200-172.30.0.209"))...)
}

func gatewayCRDs(t *testing.T) string {
	return "--filename=" + moduleDir(t, gatewayAPI) + "/config/crd/standard"
}

// createRoutes creates an Ingress and a Gateway for the Service web.
func (p *profile) createRoutes(t *testing.T) {
	t.Helper()
	p.Outside.Eventually(t, p.kubectl("apply", "--filename=testdata/ingress.yaml",
		"--filename=testdata/distributions/gateway.yaml")...)
	p.Kubectl(t, "wait", "--namespace=edge", "gateway/front", "--for=condition=Accepted", "--timeout=2m")
}

// awaitBalancer waits until the only load balancer of a namespace leads to web, at an address with a prefix. An
// attempt that comes before the proxy's rule leaves an untranslated conntrack entry, so it takes no ephemeral port.
func (p *profile) awaitBalancer(t *testing.T, namespace, prefix string) way {
	t.Helper()
	address := p.Outside.Eventually(t, append([]string{"sh", "-ec", `at=$("$@"); printf %s "$at"
		echo "$at" | grep -q ^` + prefix + `
		curl -sf -m 2 --local-port $((20000 + $$ % 9000))-29999 "$at" | grep -q ^web-`, "sh"},
		p.kubectl("get", "services", "--namespace="+namespace, "--output=jsonpath={..loadBalancer.ingress[0].ip}")...)...)
	return p.ingress("web", address+":80")
}
