//go:build linux

package shop

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	corev1 "k8s.io/client-go/kubernetes/typed/core/v1"
	"k8s.io/client-go/tools/clientcmd"

	"minato/test/kit/poll"
	"minato/test/kit/world"
)

var (
	healthyTime = flag.Duration("healthy", 10*time.Minute, "how long the shop's subtest healthy restarts Deployments")
	withPage    = flag.Bool("page", true, "check the dashboard; if false, only check the shop's faults and repairs")
)

// Cluster is where the shop runs. It has the nodes node1 to node3, the image of BuildImage, the classes "minato" for
// Ingresses and Gateways, and something that enforces NetworkPolicies.
type Cluster struct {
	*world.World
	MinatoFlags         []string // choose this cluster for `minato dashboard`
	KillNode, StartNode string   // shell commands that disconnect VictimNode, and connect it again
	OnlyWarnsOf         []string // the faults that the dashboard cannot prove in this cluster; all others must turn it red
}

// shop is the running shop.
type shop struct {
	Cluster
	api     corev1.CoreV1Interface
	clients *clients
}

// Run starts the shop, and runs the subtest "healthy" and one for each fault.
func Run(t *testing.T, c Cluster) {
	s := start(t, c)
	var p *page
	if *withPage {
		p = s.openDashboard(t)
	}

	t.Run("healthy", func(t *testing.T) { s.checkHealthy(t, p) })
	for i, f := range faults(c) {
		t.Run(f.name, func(t *testing.T) { s.checkFault(t, p, f, fmt.Sprintf("fault-%02d", i+1)) })
	}
}

// Hold starts the shop, prints how to reach it and how to plant the faults, and waits for Ctrl+C.
func Hold(t *testing.T, c Cluster) {
	s := start(t, c)
	interrupted, stop := signal.NotifyContext(t.Context(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()

	for _, f := range faults(c) {
		fmt.Printf("%s\n  plant:  %s\n  repair: %s\n", f.name, f.plant, f.repair)
	}
	programs := filepath.Dir(strings.TrimSpace(s.shell(t, "command -v minato")))
	fmt.Printf("The shop runs until Ctrl+C, or `kill %d`. Run the commands above in this shell:\n", os.Getpid())
	fmt.Printf("  nsenter --net=%s env KUBECONFIG=%s PATH=%s:$PATH bash\n", s.Host.Path(), s.Kubeconfig(), programs)
	fmt.Printf("Start the dashboard there with:\n  %s\n", strings.Join(s.dashboardCommand(), " "))
	<-interrupted.Done()
}

// start deploys the shop, starts its clients, and waits until all traffic succeeds.
func start(t *testing.T, c Cluster) *shop {
	config, err := clientcmd.BuildConfigFromFlags("", c.Kubeconfig())
	if err != nil {
		t.Fatal(err)
	}
	config.Dial = c.Host.DialContext
	config.QPS = -1
	s := &shop{Cluster: c, api: corev1.NewForConfigOrDie(config)}

	s.deploy(t)
	var ingressAddress string
	poll.OKWithin(t, settleTime, func() error {
		ingressAddress = s.Kubectl(t, "get", "--namespace=shop", "ingress/boutique-storefront",
			"--output=jsonpath={.status.loadBalancer.ingress[0].ip}")
		if ingressAddress == "" {
			return errors.New("the Ingress has no address")
		}
		return nil
	})

	s.clients = startClients(t, s.Host, ingressAddress)
	s.awaitWorking(t)
	return s
}

func (s *shop) deploy(t *testing.T) {
	// The certificate of world.Certificate would expire while the shop is on hold.
	dir := t.TempDir()
	s.Must(t, "openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-noenc", "-days", "365",
		"-subj", "/CN=boutique", "-addext", "subjectAltName=DNS:mobileapi.example.com",
		"-out", dir+"/tls.crt", "-keyout", dir+"/tls.key")
	objects := manifests(t, readFile(t, dir+"/tls.crt"), readFile(t, dir+"/tls.key"))
	if err := os.WriteFile(dir+"/shop.yaml", []byte(objects), 0o600); err != nil {
		t.Fatal(err)
	}

	s.shell(t, "kubectl wait --for=create --for=condition=Accepted --timeout=100s gatewayclass/minato")
	s.Kubectl(t, "apply", "--filename="+dir+"/shop.yaml")
}

// shell runs a shell command beside the cluster, and returns its output. A failure ends the test.
func (s *shop) shell(t *testing.T, command string) string {
	t.Helper()
	r := s.Shell("/", command)
	if r.Err != nil {
		t.Fatalf("%s: %v\n%s", command, r.Err, r.Output())
	}
	return r.Stdout
}

// resultOK is the result of a call or a request that has succeeded.
const resultOK = "ok"

// outside is the caller that stands for the clients outside the cluster.
const outside = "outside"

// settleTime is how long the shop's traffic may take to follow a change on a busy machine.
const settleTime = 3 * time.Minute

// results returns the result of a caller's last call to each address or URL. The caller is outside, or a workload in
// the namespace shop.
func (s *shop) results(ctx context.Context, caller string) (map[string]string, error) {
	if caller == outside {
		results, _ := s.clients.report()
		return results, nil
	}

	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	pods, err := s.api.Pods("shop").List(ctx, metav1.ListOptions{LabelSelector: "app=" + caller})
	if err != nil {
		return nil, fmt.Errorf("list the pods of %s: %w", caller, err)
	}
	var names []string
	for _, pod := range pods.Items {
		if pod.DeletionTimestamp == nil { // a terminating pod makes no calls
			names = append(names, pod.Name)
		}
	}
	if len(names) != 1 {
		return nil, fmt.Errorf("%s has the pods %q, want one", caller, names)
	}

	// This request goes straight to the pod, so it works during a fault, and is no traffic of a Service.
	text, err := s.api.Pods("shop").ProxyGet("http", names[0], "9090", "/calls", nil).DoRaw(ctx)
	if err != nil {
		return nil, fmt.Errorf("ask %s for its calls: %w", names[0], err)
	}
	var results map[string]string
	if err := json.Unmarshal(text, &results); err != nil {
		return nil, fmt.Errorf("parse the calls of %s: %w", names[0], err)
	}
	return results, nil
}

// awaitWorking waits until every call and every request succeeds.
func (s *shop) awaitWorking(t *testing.T) {
	t.Helper()
	callers := []string{outside}
	for _, w := range workloads {
		if len(w.Calls) > 0 {
			callers = append(callers, w.Name)
		}
	}

	poll.OKWithin(t, settleTime, func() error {
		for _, caller := range callers {
			results, err := s.results(t.Context(), caller)
			if err != nil {
				return err
			}
			for callee, result := range results {
				if result != resultOK {
					return fmt.Errorf("%s calls %s: %s", caller, callee, result)
				}
			}
		}
		return nil
	})
}

// awaitSymptom waits until a caller has a symptom, and returns the result of its call.
func (s *shop) awaitSymptom(t *testing.T, want symptom) (result string) {
	t.Helper()
	pattern := regexp.MustCompile(want.result)
	poll.OKWithin(t, settleTime, func() error {
		results, err := s.results(t.Context(), want.caller)
		if err != nil {
			return err
		}
		result = results[want.callee]
		if !pattern.MatchString(result) {
			return fmt.Errorf("%s calls %s with the result %q, want %q", want.caller, want.callee, result, want.result)
		}
		return nil
	})
	return result
}
