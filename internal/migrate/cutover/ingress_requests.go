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
	maxProbePaths = 100 // that are asked for, each with HTTP and HTTPS
	unknownHost   = "minato-migrate.invalid"
)

// httpServer says where the pods of an HTTP proxy listen.
type httpServer struct {
	namespace           string
	selector            *metav1.LabelSelector // nil: it is not installed
	httpPort, httpsPort int32
}

// httpComparison compares the answers of the two HTTP proxies. It asks single pods, so that the new one can be verified
// before any client meets it.
type httpComparison struct {
	ingressMigration
	from, to httpServer
}

// probeURLs returns the first path of each rule. It leaves out the hosts that a forced switch closes.
func (c httpComparison) probeURLs() (urls []string) {
	var failClosed []string
	if check := c.cluster.TakeOverChecks[c.Class]; check != nil {
		failClosed = check.FailClosed
	}

	hostsByPath := map[string]string{}
	closedHosts := map[string]bool{}
	for _, ingress := range c.cluster.Ingresses {
		if !c.Serves(&ingress) {
			continue
		}

		for _, rule := range ingress.Spec.Rules {
			host := strings.Replace(cmp.Or(rule.Host, unknownHost), "*", "minato-migrate", 1)
			path := ""
			if rule.HTTP != nil && len(rule.HTTP.Paths) > 0 {
				path = rule.HTTP.Paths[0].Path
			}
			if special := strings.IndexAny(path, `\^$*+?()[]{}|%# `); special >= 0 {
				path = path[:special]
			}
			hostsByPath[host+"/"+strings.TrimPrefix(path, "/")] = host
			closedHosts[host] = closedHosts[host] || slices.Contains(failClosed, ingress.Namespace+"/"+ingress.Name)
		}
	}

	hostsByPath[unknownHost+"/"] = "" // so that there is always a request
	for _, path := range slices.Sorted(maps.Keys(hostsByPath)) {
		if !closedHosts[hostsByPath[path]] && len(urls) < 2*maxProbePaths {
			urls = append(urls, "http://"+path, "https://"+path)
		}
	}
	return urls
}

var errNoReadyPod = errors.New("no pod is ready")

// sendRequests returns the answers of one pod.
func (c httpComparison) sendRequests(ctx context.Context, server httpServer, urls []string) (map[string]int, error) {
	if server.selector == nil {
		return nil, errNoReadyPod
	}

	pods, err := c.livePods(ctx, server.namespace, server.selector)
	index := slices.IndexFunc(pods, isPodReady)
	if index < 0 {
		return nil, cmp.Or(err, errNoReadyPod)
	}

	var mu sync.Mutex
	statuses := map[string]int{}
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(4)
	for _, url := range urls {
		group.Go(func() error {
			port := server.httpPort
			if strings.HasPrefix(url, "https:") {
				port = server.httpsPort
			}
			status, err := c.ProbeHTTP(ctx, &pods[index], port, url)
			mu.Lock()
			defer mu.Unlock()
			statuses[url] = status
			return err
		})
	}
	return statuses, group.Wait()
}

// recordBaseline asks the proxy that is to go. A revert goes on without its answers, because minato may be broken.
func (c httpComparison) recordBaseline(ctx context.Context, entry *journalEntry) error {
	if c.ProbeHTTP == nil || entry.Answers != nil {
		return nil
	}

	statuses, err := c.sendRequests(ctx, c.from, c.probeURLs())
	if err == nil && slices.Max(slices.Collect(maps.Values(statuses))) == 0 {
		err = errors.New("no request is answered; with the PROXY protocol, add --skip-verify")
	}

	switch {
	case err == nil:
		entry.Answers = statuses
		c.logf("before the change: sent %s", plural.Count(len(statuses), "request"))
	case ctx.Err() == nil && (c.Direction == Revert || !entry.FromServed):
		c.logf("warning: the %s is not verified: %v", c.Direction, err)
	default:
		return fmt.Errorf("ask ingress-nginx before the change: %w", err)
	}
	return nil
}

// verifyResponses asks the proxy that is to serve, and fails if an answer is worse than before the move.
func (c httpComparison) verifyResponses(ctx context.Context, entry *journalEntry, subject string) error {
	if c.ProbeHTTP == nil || entry.Answers == nil {
		return nil
	}

	urls := slices.Sorted(maps.Keys(entry.Answers))
	statuses, err := c.sendRequests(ctx, c.to, urls)
	if err != nil {
		return fmt.Errorf("verify %s: %w", subject, err)
	}

	var regressions []string
	for _, url := range urls {
		before, after := entry.Answers[url], statuses[url]
		line := fmt.Sprintf("%s: %s before, now %s", url, describeStatus(before), describeStatus(after))
		if isWorseStatus(c.Direction, before, after) {
			regressions = append(regressions, "  "+line)
		} else if before != after {
			c.logf("differs: %s", line)
		}
	}
	return c.probes.reportVerification(subject, "request", regressions)
}

// isWorseStatus counts an answer that is more open too, but only in a switch: on the way back, ingress-nginx is right.
func isWorseStatus(direction Direction, before, after int) bool {
	failed := func(status int) bool { return status == 0 || status >= http.StatusInternalServerError }
	switch {
	case failed(before) || before == after:
		return false
	case failed(after) || direction == Revert:
		return failed(after)
	}
	return before >= http.StatusBadRequest || before/100 != after/100
}

func describeStatus(status int) string {
	if status == 0 {
		return "no answer"
	}
	return fmt.Sprint("status ", status)
}
