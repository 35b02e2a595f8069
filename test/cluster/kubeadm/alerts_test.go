//go:build linux

package kubeadm

import (
	"context"
	"fmt"
	"os"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"

	"minato/internal/sys/wake"
)

// TestAlerts causes outages one after the other. For each, doctor must fail with the cause, and a real Prometheus must
// fire an alert. Before and after, neither finds anything.
func TestAlerts(t *testing.T) {
	c := newOperated(t, 2)
	c.helm(t, append([]string{"install"}, c.today("--set=agent.config.metrics-address=0.0.0.0,"+
		"agent.config.metallb-metrics=true")...)...)
	c.watchAlerts(t)
	c.expectCalm(t)
	c.minato(t, "migrate", "cluster", "--switch=proxy,dns")
	c.expose(t)
	c.expectCalm(t)
	for _, query := range []string{`metallb_allocator_addresses_in_use_total{pool="default"} == 1`,
		`metallb_speaker_announced{protocol="layer2", ip="` + c.address + `"}`,
		"metallb_k8s_client_config_loaded_bool == 1"} {
		c.awaitResult(t, query)
	}

	pool := "kubectl apply -f " + c.edit(t, readFile(t, "testdata/pool.yaml"), "ADDRESS", c.address)
	const own, pools = "kubectl -n minato-system ", "kubectl -n metallb-system "
	const dns = `kubectl -n kube-system patch service kube-dns -p '{"spec":{"selector":{"typo":%s}}}'`
	const front = own + `patch service minato-ingress -p '{"spec":{"selector":{"typo":%s}}}'`
	const corefile = `kubectl -n kube-system patch configmap coredns ` +
		`-p '{"data":{"Corefile":".:53 {\nkubernetes cluster.local%s"}}'`
	const secure = "kubectl label namespace minato-system pod-security.kubernetes.io/enforce"
	const restart = own + "rollout restart daemonset minato-agent"
	bgp := c.write(t, "bgp.yaml", fmt.Sprintf(`{apiVersion: metallb.io/v1beta2, kind: BGPPeer, metadata: {name: router},
  spec: {myASN: 64512, peerASN: 64513, peerAddress: %s}}
---
{apiVersion: metallb.io/v1beta1, kind: BGPAdvertisement, metadata: {name: all}}`, c.Outside.Addr))
	for _, o := range []struct{ cause, repair, doctor, alert string }{
		{fmt.Sprintf(dns, `"x"`), fmt.Sprintf(dns, "null"), "kube-dns has no ready endpoint", "DNSNotServed"},
		{"kubectl label node node2 minato.io/agent=off", "kubectl label node node2 minato.io/agent-",
			"nor an agent is ready on node2", "AgentMissing"},
		{secure + "=baseline; " + own + "delete pods -l app.kubernetes.io/name=minato-agent", secure + "-; " + restart,
			"violates PodSecurity", "JobNotServed"},
		{own + "scale deployment minato-ingress --replicas=0", own + "scale deployment minato-ingress --replicas=2",
			"no proxy is ready", "JobNotServed"},
		{fmt.Sprintf(front, `"x"`), fmt.Sprintf(front, "null"), "does not select the pods", "IngressUnreachable"},
		{own + "scale deployment minato-controller --replicas=0", own + "scale deployment minato-controller --replicas=1",
			"no pod of minato-controller is ready", "NoAllocator"},
		{own + "delete rolebinding minato-ingress-pods", own + "create rolebinding minato-ingress-pods " +
			"--role=minato-ingress-pods --serviceaccount=minato-system:minato-ingress", "have no leader", "NoLeader"},
		{own + "delete serviceaccount minato-ingress; " + own + "create serviceaccount minato-ingress",
			own + "rollout restart deployment minato-ingress", "a new pod gets new credentials", "Fault"},
		{pools + "delete l2advertisement default", pool, "no node announces " + c.address, "AddressUnannounced"},
		{"kubectl create service loadbalancer more --tcp=80", "kubectl delete service more", "pool default is full",
			"PoolFull"},
		{pools + "apply -f " + bgp + "; " + pools + "delete l2advertisement default",
			pools + "delete -f " + bgp + "; " + pool,
			"no node announces " + c.address, "BGPSessionDown"},
		{pools + `patch ipaddresspool default --type=merge -p '{"spec":{"addresses":["nonsense"]}}'`, pool, "nonsense",
			"Fault"},
		{fmt.Sprintf(corefile, ""), fmt.Sprintf(corefile, `\n}`), "Corefile", "Fault"},
	} {
		t.Log(time.Now().Format(time.TimeOnly), o.cause)
		c.shell(t, o.cause)
		t.Log(c.Outside.Eventually(t, append([]string{"sh", "-c",
			`out=$("$@") && failed= || failed=1; echo "$out" >&2; test "$failed" && echo "$out" | grep -i "^ *fail.*$0"`,
			o.doctor}, c.doctor()...)...))
		c.awaitResult(t, `ALERTS{alertstate="firing", alertname="Minato`+o.alert+`"}`)
		c.shell(t, o.repair)
		c.expectCalm(t)
	}

	t.Log("a certificate ends tomorrow")
	c.shell(t, "cd "+c.dir+`
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1 -subj /CN=web.test \
  -keyout web.key -out web.crt
kubectl create secret tls web --key=web.key --cert=web.crt
kubectl patch ingress web -p '{"spec":{"tls":[{"hosts":["web.test"],"secretName":"web"}]}}'`)
	c.awaitResult(t, `ALERTS{alertstate="firing", alertname="MinatoCertificateExpires", name="web"}`)
}

// watchAlerts runs a Prometheus with the rules of the chart, which fire after 3 s instead of minutes.
func (c operated) watchAlerts(t *testing.T) {
	t.Helper()
	object := c.Outside.Run(t, append([]string{c.program(t, "helm"), "template"},
		c.today("--set=monitoring.alerts=true", "--show-only=templates/monitoring.yaml")...)...)
	_, groups, _ := strings.Cut(object, "\nspec:\n")
	rules := c.write(t, "rules.yaml", regexp.MustCompile(`for: \d+m`).ReplaceAllString(groups, "for: 3s"))
	targets, client := c.write(t, "targets.yaml", "[]"), kubernetes.NewForConfigOrDie(c.REST(t))
	var listing sync.WaitGroup
	t.Cleanup(listing.Wait)
	listing.Go(func() {
		for wake.Sleep(t.Context(), time.Second) == nil {
			if text, err := podTargets(t.Context(), client); err == nil && os.WriteFile(targets+".new", text, 0o644) == nil {
				_ = os.Rename(targets+".new", targets) // the next round tries again
			}
		}
	})
	t.Cleanup(c.startPrometheus(t, c.Control, "rule_files: ["+rules+"]\n",
		"  file_sd_configs: [{files: ["+targets+"], refresh_interval: 1s}]\n"))
}

// podTargets lists the pods as Prometheus' own discovery does: once for each port, or once if they have none.
func podTargets(ctx context.Context, client kubernetes.Interface) (text []byte, err error) {
	pods, err := client.CoreV1().Pods("").List(ctx, metav1.ListOptions{LabelSelector: "app.kubernetes.io/name"})
	if err != nil {
		return nil, err
	}
	for _, p := range pods.Items {
		add := func(name string, port int32) {
			text = fmt.Appendf(text, "- {targets: ['%s:%d'], labels: {__meta_kubernetes_pod_ip: %[1]q, "+
				"__meta_kubernetes_pod_container_port_name: %[3]q, __meta_kubernetes_pod_node_name: %q, "+
				"__meta_kubernetes_pod_label_app_kubernetes_io_name: %q}}\n",
				p.Status.PodIP, port, name, p.Spec.NodeName, p.Labels["app.kubernetes.io/name"])
		}
		if p.Status.PodIP == "" {
			continue
		}
		for _, port := range p.Spec.Containers[0].Ports {
			add(port.Name, port.ContainerPort)
		}
		if len(p.Spec.Containers[0].Ports) == 0 {
			add("", 80)
		}
	}
	return text, nil
}

func (c operated) awaitResult(t *testing.T, query string) {
	t.Helper()
	c.Control.Eventually(t, "sh", "-c", `ask() { curl -sS --data-urlencode "query=$1" 127.0.0.1:9090/api/v1/query; }
ask "$1" | grep -q '"value":' || { ask ALERTS; false; }`, "sh", query)
}

// expectCalm waits until doctor passes, and no alert fires or is about to.
func (c operated) expectCalm(t *testing.T) {
	t.Helper()
	c.Outside.Eventually(t, c.doctor()...)
	c.awaitResult(t, `absent(ALERTS) and on () minato_ready_agents == 2`)
}
