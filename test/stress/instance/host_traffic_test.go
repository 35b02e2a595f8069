//go:build linux

package instance

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync"
	"testing"
	"time"

	"minato/internal/sys/netns"
	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
	"minato/test/kit/world"
)

// traffic is the ways that a user needs: into the cluster, within it, and out of it.
type traffic struct {
	inner, outer map[string]way
	// online is the host's own way to the internet. While that is broken, pods have none either.
	online way
}

type way func(context.Context) error

const (
	wayTime  = 2 * time.Second
	download = "http://" + netnstest.RemoteAddr + ":8081/"
)

func startTraffic(t *testing.T, w *world.World, mode string) *traffic {
	w.Internet.Serve(t, netnstest.RemoteAddr+":8081", http.HandlerFunc(func(rw http.ResponseWriter, _ *http.Request) {
		_, _ = rw.Write(make([]byte, 20_000)) // a client that has left is no concern of the server
	}))
	w.Kubectl(t, "run", "web", "--image=nginx", "--port=80")
	w.Kubectl(t, "expose", "pod", "web", "--type=LoadBalancer")
	w.Kubectl(t, "wait", "pod/web", "--for=condition=Ready", "--timeout=50s")
	var balancer string
	poll.OK(t, func() error {
		balancer = w.Kubectl(t, "get", "service", "web", "-o", "jsonpath={.status.loadBalancer.ingress[0].ip}")
		if balancer == "" {
			return errors.New("the load balancer has no address")
		}
		return nil
	})
	service := func(field string) string {
		return w.Kubectl(t, "get", "service", "web", "-o", "jsonpath={.spec."+field+"}")
	}
	pod, client, node := w.PodNetns(t, "default", "web"), w.Host, world.Default().Node(1)
	if mode == hostNode {
		client, node = w.Topology.Internet, netnstest.HostAddr
	}
	return &traffic{
		online: fetchFrom(w.Host, download),
		inner: map[string]way{
			"to the load balancer":    fetchFrom(client, "http://"+balancer),
			"to the NodePort":         fetchFrom(client, "http://"+node+":"+service("ports[0].nodePort")),
			"from a pod to a Service": fetchFrom(pod, "http://"+service("clusterIP")),
			"from a pod to the API":   fetchFrom(pod, "https://10.96.0.1/version"),
			"from a pod to DNS":       resolve(pod, "web.default.svc.cluster.local."),
		},
		outer: map[string]way{
			"a pod's download":        fetchFrom(pod, download),
			"a pod's name of outside": resolve(pod, "www.example.com."),
		},
	}
}

// try uses every way once, with new connections.
func (f *traffic) try(ctx context.Context) error {
	online := make(chan error, 1)
	go func() { online <- tryAll(ctx, map[string]way{"the host's download": f.online}) }()
	outer := make(chan error, 1)
	go func() { outer <- tryAll(ctx, f.outer) }()
	inner, out := tryAll(ctx, f.inner), <-outer
	if <-online != nil {
		return inner
	}
	return errors.Join(inner, out)
}

func tryAll(ctx context.Context, ways map[string]way) error {
	ctx, cancel := context.WithTimeout(ctx, wayTime)
	defer cancel()
	results := make(chan error)
	for name, use := range ways {
		go func() {
			err := use(ctx)
			if err != nil {
				err = fmt.Errorf("%s: %w", name, err)
			}
			results <- err
		}()
	}
	var all error
	for range ways {
		all = errors.Join(all, <-results)
	}
	return all
}

// keep uses the ways until stop is called, so that changes and repairs meet connections that are under way.
func (f *traffic) keep(t *testing.T) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(100 * time.Millisecond) {
			_ = f.try(ctx) // the test judges by tries of its own
		}
	})
	stop = func() { cancel(); running.Wait() }
	t.Cleanup(stop)
	return stop
}

func fetchFrom(from netns.NS, url string) way {
	transport := &http.Transport{DialContext: from.DialContext, DisableKeepAlives: true,
		TLSClientConfig: &tls.Config{InsecureSkipVerify: true}} // only the way is tested
	return func(ctx context.Context) error {
		request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
		if err != nil {
			return err
		}
		response, err := transport.RoundTrip(request)
		if err != nil {
			return err
		}
		defer response.Body.Close()
		_, err = io.Copy(io.Discard, response.Body)
		return err
	}
}

func resolve(from netns.NS, name string) way {
	dial := func(ctx context.Context, network, _ string) (net.Conn, error) {
		return from.DialContext(ctx, network, world.Default().DNS+":53")
	}
	return func(ctx context.Context) error {
		resolver := &net.Resolver{PreferGo: true, Dial: dial} // a shared one would wait for an earlier, lost query
		_, err := resolver.LookupNetIP(ctx, "ip4", name)
		return err
	}
}
