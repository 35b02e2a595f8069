package cutover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/text/plural"
)

// HTTPProber sends a request for a URL to a port of a pod, and returns the status. That is 0 if the pod gives no
// answer. After an error, nothing is known about the pod.
type HTTPProber func(ctx context.Context, pod *corev1.Pod, port int32, url string) (status int, err error)

const (
	mostPaths   = 100 // that are asked for, each with HTTP and HTTPS
	unknownHost = "minato-migrate.invalid"
)

// server says where the pods of an HTTP proxy listen.
type server struct {
	namespace   string
	selector    *metav1.LabelSelector // nil: it is not installed
	http, https int32
}

// requests compares the answers of the two HTTP proxies. It asks single pods, so that the new one can be verified
// before any client meets it.
type requests struct {
	ingress
	from, to server
}

// urls returns the first path of each rule. It leaves out the hosts that a forced switch closes.
func (r requests) urls() (all []string) {
	var closed []string
	if outlook := r.cluster.TakeOverChecks[r.Class]; outlook != nil {
		closed = outlook.FailClosed
	}

	paths := map[string]string{}
	closedHosts := map[string]bool{}
	for _, o := range r.cluster.Ingresses {
		if !r.Serves(&o) {
			continue
		}

		for _, rule := range o.Spec.Rules {
			host := strings.Replace(cmp.Or(rule.Host, unknownHost), "*", "minato-migrate", 1)
			path := ""
			if rule.HTTP != nil && len(rule.HTTP.Paths) > 0 {
				path = rule.HTTP.Paths[0].Path
			}
			if special := strings.IndexAny(path, `\^$*+?()[]{}|%# `); special >= 0 {
				path = path[:special]
			}
			paths[host+"/"+strings.TrimPrefix(path, "/")] = host
			closedHosts[host] = closedHosts[host] || slices.Contains(closed, o.Namespace+"/"+o.Name)
		}
	}

	paths[unknownHost+"/"] = "" // so that there is always a request
	for _, path := range slices.Sorted(maps.Keys(paths)) {
		if !closedHosts[paths[path]] && len(all) < 2*mostPaths {
			all = append(all, "http://"+path, "https://"+path)
		}
	}
	return all
}

var errNoPod = errors.New("no pod is ready")

// ask returns the answers of one pod.
func (r requests) ask(ctx context.Context, of server, urls []string) (map[string]int, error) {
	if of.selector == nil {
		return nil, errNoPod
	}

	pods, err := r.livePods(ctx, of.namespace, of.selector)
	at := slices.IndexFunc(pods, podReady)
	if at < 0 {
		return nil, cmp.Or(err, errNoPod)
	}

	var mu sync.Mutex
	answers := map[string]int{}
	asking, ctx := errgroup.WithContext(ctx)
	asking.SetLimit(4)
	for _, url := range urls {
		asking.Go(func() error {
			port := of.http
			if strings.HasPrefix(url, "https:") {
				port = of.https
			}
			status, err := r.ProbeHTTP(ctx, &pods[at], port, url)
			mu.Lock()
			defer mu.Unlock()
			answers[url] = status
			return err
		})
	}
	return answers, asking.Wait()
}

// record asks the proxy that is to go. A revert goes on without its answers, because minato may be broken.
func (r requests) record(ctx context.Context, e *entry) error {
	if r.ProbeHTTP == nil || e.Answers != nil {
		return nil
	}

	answers, err := r.ask(ctx, r.from, r.urls())
	if err == nil && slices.Max(slices.Collect(maps.Values(answers))) == 0 {
		err = errors.New("no request is answered; with the PROXY protocol, add --skip-verify")
	}

	switch {
	case err == nil:
		e.Answers = answers
		r.say("before the change: sent %s", plural.Count(len(answers), "request"))
	case ctx.Err() == nil && (r.Direction == Revert || !e.FromServed):
		r.say("warning: the %s is not verified: %v", r.Direction, err)
	default:
		return fmt.Errorf("ask ingress-nginx before the change: %w", err)
	}
	return nil
}

// verify asks the proxy that is to serve, and fails if an answer is worse than before the move.
func (r requests) verify(ctx context.Context, e *entry, what string) error {
	if r.ProbeHTTP == nil || e.Answers == nil {
		return nil
	}

	urls := slices.Sorted(maps.Keys(e.Answers))
	answers, err := r.ask(ctx, r.to, urls)
	if err != nil {
		return fmt.Errorf("verify %s: %w", what, err)
	}

	var worse []string
	for _, url := range urls {
		before, after := e.Answers[url], answers[url]
		line := fmt.Sprintf("%s: %s before, now %s", url, describe(before), describe(after))
		if worseAnswer(r.Direction, before, after) {
			worse = append(worse, "  "+line)
		} else if before != after {
			r.say("differs: %s", line)
		}
	}
	return r.probes.conclude(what, "request", worse)
}

// worseAnswer counts an answer that is more open too, but only in a switch: on the way back, ingress-nginx is right.
func worseAnswer(d Direction, before, after int) bool {
	failed := func(status int) bool { return status == 0 || status >= http.StatusInternalServerError }
	switch {
	case failed(before) || before == after:
		return false
	case failed(after) || d == Revert:
		return failed(after)
	}
	return before >= http.StatusBadRequest || before/100 != after/100
}

func describe(status int) string {
	if status == 0 {
		return "no answer"
	}
	return fmt.Sprint("status ", status)
}
