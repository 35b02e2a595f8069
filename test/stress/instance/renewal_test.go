//go:build linux

package instance

import (
	"flag"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"

	"minato/test/kit/poll"
	"minato/test/kit/testenv"
	"minato/test/kit/world"
)

var (
	renewals = flag.Int("renewals", 3, "how often the certificates are renewed")
	lifetime = flag.Duration("lifetime", 16*time.Second, "of the certificates")
)

// TestRenewalsUnderLoad uses every connection that has a certificate: kubectl to the API, the API to the kubelets, and
// the kubelets and the Service layer to the API.
func TestRenewalsUnderLoad(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	w := world.Start(t, world.Config{Images: []string{"nginx"},
		Up: []string{"--nodes", "2", "--certificate-lifetime", lifetime.String()}})
	w.Kubectl(t, "create", "deployment", "web", "--image=nginx")
	w.Kubectl(t, "rollout", "status", "deployment/web", "--timeout=50s")
	w.Kubectl(t, "expose", "deployment", "web", "--type=LoadBalancer", "--port=80")
	w.Kubectl(t, "expose", "deployment", "web", "--type=LoadBalancer", "--port=1000", "--target-port=80", "--name=moving")
	steady, moving := loadBalancer(t, w, "web"), loadBalancer(t, w, "moving")
	poll.OKWithin(t, 30*time.Second, func() error { return get(w, steady, 80) })

	kubectl := func(args ...string) error { return failure(w.OnLAN(append([]string{"kubectl"}, args...)...)) }
	logs := "/api/v1/namespaces/default/pods/" +
		w.Kubectl(t, "get", "pods", "-o", "jsonpath={.items[0].metadata.name}") + "/log?tailLines=1"
	port := 1000
	loads := map[string]func() error{
		"kubectl get":          func() error { return kubectl("get", "pods", "--kubeconfig", w.UserKubeconfig()) },
		"kubectl logs":         func() error { return kubectl("logs", "deployment/web") },
		"kubectl exec":         func() error { return kubectl("exec", "deployment/web", "--", "sleep", "0") },
		"API, new connection":  func() error { return getFromAPI(w, "/api/v1/services") },
		"logs, new connection": func() error { return getFromAPI(w, logs) },
		"load balancer":        func() error { return get(w, steady, 80) },
		"exec across a renewal": func() error {
			return kubectl("exec", "deployment/web", "--", "sleep", fmt.Sprint(int(min(lifetime.Seconds()*0.75, 40))))
		},
		"Service change": func() error {
			port++
			err := kubectl("patch", "service", "moving", "--type=json", "-p",
				fmt.Sprintf(`[{"op": "replace", "path": "/spec/ports/0/port", "value": %d}]`, port))
			if err != nil {
				return err
			}
			for end := time.Now().Add(20 * time.Second); ; time.Sleep(100 * time.Millisecond) { // a change takes time
				if err = get(w, moving, port); err == nil || time.Now().After(end) {
					return err
				}
			}
		},
	}
	stop := repeat(t, loads)
	defer stop()
	began, seen := time.Now(), map[string]bool{}
	poll.OKWithin(t, time.Duration(*renewals+1)**lifetime, func() error {
		config, err := clientcmd.LoadFromFile(w.UserKubeconfig())
		if err != nil {
			t.Fatal(err)
		}
		seen[string(config.AuthInfos[config.CurrentContext].ClientCertificateData)] = true
		if len(seen) <= *renewals {
			return fmt.Errorf("%d renewals", len(seen)-1)
		}
		return nil
	})
	t.Logf("%d renewals in %v", *renewals, time.Since(began).Round(time.Second))
	stop()
	w.Kubectl(t, "scale", "deployment/web", "--replicas=2") // needs the scheduler's and a kubelet's certificate
	w.Kubectl(t, "rollout", "status", "deployment/web", "--timeout=50s")
	if r := w.Verb("status", "-v"); r.Err != nil || strings.Contains(r.Output(), "certificate") {
		t.Errorf("status: %v\n%s", r.Err, r.Output())
	}
}

// repeat runs each load again and again until stop is called. Every failure fails the test.
func repeat(t *testing.T, loads map[string]func() error) (stop func()) {
	var running sync.WaitGroup
	done := make(chan struct{})
	for name, request := range loads {
		running.Go(func() {
			for sent, failed := 1, 0; ; sent++ {
				if err := request(); err != nil {
					failed++
					t.Errorf("%s: %v", name, err)
				}
				select {
				case <-done:
					t.Logf("%s: %d of %d failed", name, failed, sent)
					return
				case <-time.After(50 * time.Millisecond):
				}
			}
		})
	}
	return sync.OnceFunc(func() { close(done); running.Wait() })
}

// getFromAPI reads the kubeconfig and connects as kubectl does, but needs far less CPU, so it can run more often.
func getFromAPI(w *world.World, path string) error {
	config, err := clientcmd.BuildConfigFromFlags("", w.Kubeconfig())
	if err != nil {
		return err
	}
	secure, err := rest.TLSConfigFor(config)
	if err != nil {
		return err
	}
	client := http.Client{Timeout: 30 * time.Second,
		Transport: &http.Transport{TLSClientConfig: secure, DialContext: w.Host.DialContext, DisableKeepAlives: true}}
	response, err := client.Get(config.Host + path)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", response.Status, body)
	}
	return err
}

func loadBalancer(t *testing.T, w *world.World, service string) (addr string) {
	t.Helper()
	poll.OKWithin(t, 30*time.Second, func() error {
		if addr = w.Kubectl(t, "get", "service", service, "-o", "jsonpath={.status.loadBalancer.ingress[0].ip}"); addr == "" {
			return fmt.Errorf("%s has no address", service)
		}
		return nil
	})
	return addr
}

func get(w *world.World, addr string, port int) error {
	return failure(w.OnLAN("curl", "-fsS", "--noproxy", "*", "-m", "5", "-o", "/dev/null", "http://"+world.At(addr, port)))
}

func failure(r world.Result) error {
	if r.Err != nil {
		return fmt.Errorf("%w: %s", r.Err, r.Output())
	}
	return nil
}
