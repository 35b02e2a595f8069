//go:build linux

package instance

import (
	"context"
	"crypto/tls"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"minato/test/kit/poll"
	"minato/test/kit/testenv"
	"minato/test/kit/world"
)

var (
	floodTime  = flag.Duration("flood", time.Minute, "how long one client floods the proxy")
	floodFiles = flag.Int("flood-files", 1024, "the limit of open files during that time")
)

const (
	floodMemory  = 768 << 20
	floodObjects = `
{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {ports: [{port: 80}]}}
---
{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, metadata: {name: web, labels: {kubernetes.io/service-name: web}},
 addressType: IPv4, ports: [{name: "", port: 8000}], endpoints: [{addresses: [203.0.113.170]}]}`
)

func TestOneClientCannotStopTheOthers(t *testing.T) {
	testenv.SkipIfShort(t)
	w := world.Start(t, world.Config{IPv4: "its backend has only IPv4"})
	w.Internet.Serve(t, "203.0.113.170:8000", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if fmt.Fprint(w, "hello"); r.URL.Path == "/" {
			return
		}
		if r.Method == http.MethodGet {
			http.NewResponseController(w).Flush()
		}
		select {
		case <-r.Context().Done():
		case <-time.After(10 * time.Second): // it does not notice the end of an upload that it has not read
		}
	}))
	w.Must(t, "sh", "-ec", "echo '---"+floodObjects+`' | kubectl apply -f -
		kubectl create ingress web --rule 'flooded/*=web:80' --rule 'other/*=web:80'
		kubectl create ingress buffered --rule 'buffered/*=web:80' \
			--annotation nginx.ingress.kubernetes.io/proxy-request-buffering=on`)
	restartWithLimits(t, w)
	node := w.Kubectl(t, "get", "node", "node1", "-o", "jsonpath={.status.addresses[0].address}")
	others := func() error {
		for want, r := range map[string]world.Result{
			"hello": w.OnNode("node2", "curl", "-sS", "-H", "Host: other", "http://"+node),
			"10.96.0.1": w.OnNode("node2", "dig", "+tcp", "+tries=1", "+short", "@10.96.0.10",
				"kubernetes.default.svc.cluster.local"),
			"annotated": w.Shell("/", "kubectl annotate --overwrite service web at=$$"),
		} {
			if r.Err != nil || !strings.Contains(r.Stdout, want) {
				return fmt.Errorf("got %q, want %q: %v", r.Output(), want, r.Err)
			}
		}
		return nil
	}
	poll.OK(t, others)

	ctx, cancel := context.WithTimeout(t.Context(), *floodTime)
	var flooding sync.WaitGroup
	defer flooding.Wait()
	defer cancel()
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		return w.Host.DialContext(ctx, "tcp", node+":443")
	}
	for n := range 48 {
		flooding.Go(func() { flood(ctx, dial, n) })
	}
	process, rounds, files := fmt.Sprint("/proc/", w.Signal(t, 0)), 0, 0
	for ; ctx.Err() == nil; rounds++ {
		if err := others(); err != nil {
			t.Fatalf("round %d: %v", rounds, err)
		}
		open, _ := os.ReadDir(process + "/fd")
		files = max(files, len(open))
	}
	refused := w.Must(t, "sh", "-c", "curl -s "+node+":10249/metrics | grep '^minato_proxy_.* [1-9]'")
	if !strings.Contains(refused, "refused") || !strings.Contains(refused, "evicted") {
		t.Error("the flood has not reached the limits")
	}
	t.Logf("%d rounds, %d files, %s\n%s", rounds, files, w.Must(t, "grep", "VmHWM", process+"/status"), refused)
}

// restartWithLimits runs the instance with few files, and in a cgroup with little memory.
func restartWithLimits(t *testing.T, w *world.World) {
	own, _ := os.ReadFile("/proc/self/cgroup")
	group, limit := "/sys/fs/cgroup/flood-"+w.Name, "memory.max"
	if m := regexp.MustCompile(`:memory:(.*)`).FindSubmatch(own); m != nil { // version 1
		group, limit = filepath.Join("/sys/fs/cgroup/memory", string(m[1]), "flood-"+w.Name), "memory.limit_in_bytes"
	}
	t.Cleanup(func() {
		w.Verb("down")
		poll.OK(t, func() error { return os.Remove(group) })
	})
	// In the foreground, systemd does not give it another cgroup.
	w.Must(t, "sh", "-ec", fmt.Sprintf("minato down; mkdir %s; echo %d >%[1]s/%[3]s; echo $$ >%[1]s/cgroup.procs; "+
		"ulimit -n %[4]d; setsid minato up --kubeconfig %s >>%s/minato.log 2>&1 </dev/null &", group, floodMemory, limit,
		*floodFiles, w.UserKubeconfig(), w.StateDir))
	poll.OKWithin(t, 2*time.Minute, func() error { return w.Verb("status").Err })
}

// flood keeps 120 of something open: idle connections, event streams, uploads, or responses that it does not take.
func flood(ctx context.Context, dial func(context.Context, string, string) (net.Conn, error), n int) {
	client := &http.Transport{DialContext: dial, ForceAttemptHTTP2: true, MaxConnsPerHost: 1,
		TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, HTTP2: &http.HTTP2Config{MaxReceiveBufferPerStream: 1}}
	defer client.CloseIdleConnections()
	address := []string{"", "flooded/events", "flooded/upload", "buffered/upload", "flooded/", "unknown/"}[n%6]
	hold := func(ctx context.Context) {
		if address == "" {
			if c, err := dial(ctx, "", ""); err == nil {
				defer c.Close()
				defer context.AfterFunc(ctx, func() { c.Close() })()
				c.Read(make([]byte, 1))
			}
			return
		}
		req, _ := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+address, nil)
		if strings.HasSuffix(address, "upload") {
			req.Method, req.Body = http.MethodPost, io.NopCloser(io.LimitReader(rand.NewChaCha8([32]byte{}), 8<<20))
		}
		if res, err := client.RoundTrip(req); err == nil {
			defer res.Body.Close()
			if res.StatusCode != http.StatusServiceUnavailable {
				<-ctx.Done()
			}
		}
	}
	var all sync.WaitGroup
	for range 120 {
		all.Go(func() {
			for ctx.Err() == nil {
				round, cancel := context.WithTimeout(ctx, rand.N(20*time.Second))
				hold(round)
				cancel()
				time.Sleep(rand.N(2 * time.Second)) // the CPUs of the test are not its subject
			}
		})
	}
	all.Wait()
}
