//go:build linux

package kubeadm

import (
	"context"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"
)

// slowFileSize takes 200 s at the rate of slowLocation.
const slowFileSize = 200 << 10

// slowLocation is the part of an nginx.conf that serves /slow at 1 KB/s. The backend sets the pace, so that no buffer
// can hold the rest of the file when a proxy exits.
const slowLocation = `location = /slow { alias /tmp/slow; limit_rate 1k; output_buffers 1 1k; postpone_output 0; }
            location / {`

// TestADownloadSurvivesARolloutOfTheIngressPods downloads for 200 s through the LoadBalancer IP and through a NodePort,
// while the rollout replaces the pods that serve these requests.
func TestADownloadSurvivesARolloutOfTheIngressPods(t *testing.T) {
	c := newOperated(t, 2)
	c.Kubectl(t, "apply", "--filename="+c.edit(t, readFile(t, "testdata/web.yaml"),
		"location / {", slowLocation,
		"        readinessProbe:", `        lifecycle:
          postStart: {exec: {command: [sh, -c, "head -c 204800 /dev/zero > /tmp/slow; chmod a+r /tmp/slow"]}}
        readinessProbe:`))
	c.helm(t, append([]string{"install"}, c.today("--wait")...)...)
	c.minato(t, "migrate", "cluster", "--switch=proxy,dns")
	c.awaitRollouts(t)
	c.Kubectl(t, "wait", "pods", "--selector=app=web", "--for=condition=Ready", "--timeout=2m")
	c.expose(t)

	const namespace, selector = "--namespace=minato-system", "--selector=app.kubernetes.io/name=minato-ingress"
	oldPods := strings.Fields(c.Kubectl(t, "get", "pods", namespace, selector, "--output=name"))
	node := c.Kubectl(t, "get", "pods", namespace, selector, "--output=jsonpath={.items[0].status.hostIP}")
	port := c.Kubectl(t, "get", "service/minato-ingress", namespace, "--output=jsonpath={.spec.ports[0].nodePort}")

	start := time.Now()
	awaitVIP, awaitNodePort := c.startSlowDownload(t, c.address), c.startSlowDownload(t, node+":"+port)
	c.expectNoLoss(t, []way{c.ingress("web", c.address+":80")}, func() {
		c.Kubectl(t, "rollout", "restart", namespace, "deployment/minato-ingress")
		c.Kubectl(t, "rollout", "status", namespace, "deployment/minato-ingress", "--timeout=2m")
		time.Sleep(45 * time.Second) // the old pods close their ports
	})
	t.Logf("the rollout was over after %v", time.Since(start).Round(time.Second))

	awaitVIP()
	awaitNodePort()
	if took := time.Since(start); took < 190*time.Second {
		t.Errorf("the downloads took only %v", took)
	}
	c.Kubectl(t, append([]string{"wait", namespace, "--for=delete", "--timeout=20s"}, oldPods...)...)
}

// startSlowDownload requests /slow from outside of the cluster, and returns once the response has begun. await waits
// for its end.
func (c *Cluster) startSlowDownload(t *testing.T, address string) (await func()) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	t.Cleanup(cancel)
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+address+"/slow", nil)
	if err != nil {
		t.Fatal(err)
	}

	transport := &http.Transport{DialContext: c.Outside.NS.DialContext, DisableKeepAlives: true}
	res, err := transport.RoundTrip(req)
	if err != nil {
		t.Fatal(err)
	}

	done := make(chan struct{})
	var size int64
	go func() {
		defer close(done)
		defer res.Body.Close()
		size, err = io.Copy(io.Discard, res.Body)
	}()
	return func() {
		t.Helper()
		<-done
		if err != nil || size != slowFileSize {
			t.Errorf("the download from %s ended with %s after %d of %d bytes: %v", address, res.Status, size,
				slowFileSize, err)
		}
	}
}
