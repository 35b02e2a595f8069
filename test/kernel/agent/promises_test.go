//go:build linux

package agent_test

import (
	"errors"
	"fmt"
	"os/exec"
	"strings"
	"testing"

	"github.com/miekg/dns"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/dataplane/nftables/kernel"
	"minato/internal/liveness/heartbeat"
	"minato/internal/loadbalancer/announce/bgp"
	"minato/test/kit/agenttest"
	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
	"minato/test/kit/promises"
)

// The nodes of `minato up` have the same collectors.
func TestPromisesOfMetricsThatAnAgentServes(t *testing.T) {
	w, q := newWorldWithDNS(t)
	conn, err := w.node.ListenPacket(t.Context(), "udp", "127.0.0.1:5301")
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	upstream := &dns.Server{PacketConn: conn, Handler: dns.HandlerFunc(func(out dns.ResponseWriter, m *dns.Msg) {
		_ = out.WriteMsg(new(dns.Msg).SetRcode(m, dns.RcodeNameError))
	})}
	go func() { _ = upstream.ActivateAndServe() }()
	const corefile = ".:53 {\n kubernetes cluster.local\n hosts {\n  192.0.2.7 nas.example\n  fallthrough\n }\n" +
		" cache\n forward . 127.0.0.1:5301\n}\ndead.example:53 {\n forward . 127.0.0.1:5302\n}\n"
	class := "minato"
	w.api.Set(&corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Namespace: "kube-system", Name: "coredns"},
		Data: map[string]string{"Corefile": corefile}},
		&networkingv1.IngressClass{ObjectMeta: metav1.ObjectMeta{Name: class},
			Spec: networkingv1.IngressClassSpec{Controller: "minato.io/ingress"}},
		&networkingv1.Ingress{ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: "site"},
			Spec: networkingv1.IngressSpec{IngressClassName: &class,
				Rules: []networkingv1.IngressRule{{Host: plainHost}}}})
	w.run("--node-name=node1")
	w.eventually(one)
	eventuallyAnswers(t, q)
	w.endpoints(two)
	w.eventually(two)
	w.awaitPorts(map[string]bool{":80": true})
	w.awaitHealthAndMetrics()
	for _, url := range []string{nodeAddr + ":80/", nodeAddr + ":10256/healthz", nodeAddr + ":10256/livez"} {
		w.get(url)
	}
	for _, name := range []string{"other.example.", "a.dead.example."} {
		if q.Ask(name) == nil {
			t.Errorf("%s exists", name)
		}
	}
	poll.OK(t, func() error { // a request is counted after its answer
		today := promises.Set{}
		today.AddMetrics("", w.get("127.0.0.1:10249/metrics"))
		return promises.Check("metrics", today)
	})
}

// Some metrics have no sample until something fails.
func TestPromisesOfMetricsThatCollectorsDescribe(t *testing.T) {
	dataplane, err := kernel.Open(kernel.Config{Netns: netnstest.NewNamespace(t, "node")})
	if err != nil {
		t.Fatal(err)
	}
	defer dataplane.Close()
	today := promises.Set{}
	today.AddDescriptions(dataplane)
	today.AddDescriptions(heartbeat.New(heartbeat.Config{}))
	today.AddDescriptions(new(bgp.Speaker))
	promises.Keep(t, "metrics-described", today)
}

func TestPromisesOfExitCodes(t *testing.T) {
	at := agenttest.Binary(t)
	today, node := promises.Set{}, netnstest.NewNamespace(t, "node")
	for _, line := range []string{"--help", "--cleanup", "--no-such-flag", "--affinity-clients x", "argument",
		"--config /no/such/file", "--started", "--kubeconfig /no/such/file"} {
		_, err := netnstest.TryRun(node, append([]string{at, "--state-dir", t.TempDir()}, strings.Fields(line)...)...)
		code := 0
		if exit := new(exec.ExitError); errors.As(err, &exit) {
			code = exit.ExitCode()
		} else if err != nil {
			t.Fatal(err)
		}
		today.Add("exit code of minato-agent "+line, fmt.Sprint(code))
	}
	promises.Keep(t, "minato-agent-exit", today)
}
