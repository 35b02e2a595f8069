//go:build linux

package walkthrough

import (
	"context"
	"sync"
	"testing"
	"time"

	"minato/test/kit/load"
	"minato/test/kit/poll"
	"minato/test/kit/world"
)

// Pods and rules outlive minato; the names that it knew come back before the API does. bench/instance has the time.
func TestNamesAreAnsweredAfterACrashBeforeThereIsAnAPI(t *testing.T) {
	w := world.Start(t, world.Config{Images: []string{"busybox"}, Up: []string{"--nodes", "2"}})
	w.Kubectl(t, "run", "asker", "--image=busybox", "--", "sleep", "infinity")
	w.Kubectl(t, "wait", "--for=condition=Ready", "pod/asker", "--timeout=60s")
	w.Kubectl(t, "create", "service", "clusterip", "web", "--tcp=80:80")
	from := load.Source{NS: w.PodNetns(t, "default", "asker"), DNS: world.At(world.Default().DNS, 53)}
	q := &load.Questions{From: from, IPv6: world.OverIPv6(), Names: map[string]string{
		"web.default.svc.cluster.local.": clusterIP(t, w, "default", "web"), "missing.default.svc.cluster.local.": "NXDOMAIN",
		"www.example.com.": world.Default().Far,
	}}
	for name := range q.Names {
		poll.OKWithin(t, netTime, func() error { return q.Ask(name) })
	}
	w.AwaitNamesOnDisk(t, "web", "node1", "node2")
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var asking sync.WaitGroup
	asking.Go(func() { q.Run(ctx) })
	w.Kill(t)
	started := time.Now()
	apiReady := make(chan time.Duration, 1)
	asking.Go(func() {
		for ctx.Err() == nil {
			if r := w.Verb("kubectl", "get", "--raw", "/readyz"); r.Err == nil {
				apiReady <- time.Since(started)
				return
			}
		}
	})
	if r := w.Verb("up", "--detach"); r.Err != nil {
		t.Fatalf("%v\n%s", r.Err, r.Output())
	}
	poll.OKWithin(t, netTime, func() error { return q.Ask("web.default.svc.cluster.local.") })
	var api time.Duration
	select {
	case api = <-apiReady:
	case <-time.After(podTime):
		t.Fatal("the API does not answer after the start")
	}
	cancel()
	asking.Wait()
	if len(q.Lost) == 0 {
		t.Fatal("no question was lost: nothing was killed")
	}
	last := q.Lost[len(q.Lost)-1]
	t.Logf("%d questions, %d lost, the last %v after the start; the API answered after %v", q.Asked, len(q.Lost),
		last.At.Sub(started), api)
	if last.At.Sub(started) > api {
		t.Errorf("lost when the API was there: %s", last.Err)
	}
}
