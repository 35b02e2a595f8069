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
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/text/plural"
)

// HTTPProber sends a request for a URL to a port of a pod, and returns the HTTP status code, or 0 if the pod does not
// respond. An error means that the probe itself failed, and says nothing about the pod.
type HTTPProber func(ctx context.Context, pod *corev1.Pod, port int32, url string) (status int, err error)

const (
	// maxProbePaths limits the number of paths to probe. Each is requested over both HTTP and HTTPS.
	maxProbePaths = 100
	// unknownHost is a host name that no Ingress uses. It reaches rules without a host, or the default backend.
	unknownHost = "minato-migrate.invalid"
)

// controllerPods identifies the pods of an ingress controller and the ports on which they listen.
type controllerPods struct {
	namespace           string
	selector            *metav1.LabelSelector // nil if the controller is not installed
	httpPort, httpsPort int32
}

// httpComparison compares the responses of the old and the new ingress controller. It sends requests to individual
// pods, so that the new controller can be verified before it receives client traffic.
type httpComparison struct {
	ingressMigration
	from, to controllerPods
}

// probeURLs returns an HTTP and an HTTPS URL for the first path of each Ingress rule. It skips the hosts of Ingresses
// that minato is known to answer with 503, which the user has accepted with --force.
func (c httpComparison) probeURLs() (urls []string) {
	var failClosed []string
	if check := c.cluster.TakeOverChecks[c.Class]; check != nil {
		failClosed = check.FailClosed
	}

	// The keys are URLs without a scheme, such as "shop.test/api".
	hostsByPath := map[string]string{}
	closedHosts := map[string]bool{}
	for _, ingress := range c.cluster.Ingresses {
		if !c.Serves(&ingress) {
			continue
		}

		for _, rule := range ingress.Spec.Rules {
			// Turn a missing or wildcard host into a concrete name that matches the rule.
			host := strings.Replace(cmp.Or(rule.Host, unknownHost), "*", "minato-migrate", 1)
			hostsByPath[host+"/"+strings.TrimPrefix(firstLiteralPath(rule), "/")] = host
			if slices.Contains(failClosed, ingress.Namespace+"/"+ingress.Name) {
				closedHosts[host] = true
			}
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

// firstLiteralPath returns the first path of a rule, cut off at the first character that is special in a regular
// expression or URL. It returns "" if the rule has no paths.
func firstLiteralPath(rule networkingv1.IngressRule) string {
	if rule.HTTP == nil || len(rule.HTTP.Paths) == 0 {
		return ""
	}

	path := rule.HTTP.Paths[0].Path
	if special := strings.IndexAny(path, `\^$*+?()[]{}|%# `); special >= 0 {
		return path[:special]
	}
	return path
}

var errNoReadyPod = errors.New("no pod is ready")

// sendRequests requests each URL from one ready pod of server, and returns the status codes by URL.
func (c httpComparison) sendRequests(
	ctx context.Context, server controllerPods, urls []string,
) (map[string]int, error) {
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

// recordBaseline stores the old controller's HTTP status codes in entry, unless an interrupted run has already done so.
// If the requests fail, the migration stops. It continues unverified in two cases: in a revert, where minato may be
// broken, and if ingress-nginx was already stopped.
func (c httpComparison) recordBaseline(ctx context.Context, entry *journalEntry) error {
	if c.ProbeHTTP == nil || entry.StatusCodesBefore != nil {
		return nil
	}

	statuses, err := c.sendRequests(ctx, c.from, c.probeURLs())
	// Status 0 means no response, so a maximum of 0 means that every request went unanswered.
	if err == nil && slices.Max(slices.Collect(maps.Values(statuses))) == 0 {
		err = errors.New("no request is answered; with the PROXY protocol, add --skip-verify")
	}

	switch {
	case err == nil:
		entry.StatusCodesBefore = statuses
		c.logf("before the change: sent %s", plural.Count(len(statuses), "request"))
	case ctx.Err() == nil && (c.Direction == Revert || !entry.SourceWasServing):
		c.logf("warning: the %s is not verified: %v", c.Direction, err)
	default:
		return fmt.Errorf("ask ingress-nginx before the change: %w", err)
	}
	return nil
}

// verifyResponses repeats the recorded requests against the new controller, and fails if any response is worse than
// before the migration.
func (c httpComparison) verifyResponses(ctx context.Context, entry *journalEntry, subject string) error {
	if c.ProbeHTTP == nil || entry.StatusCodesBefore == nil {
		return nil
	}

	urls := slices.Sorted(maps.Keys(entry.StatusCodesBefore))
	statuses, err := c.sendRequests(ctx, c.to, urls)
	if err != nil {
		return fmt.Errorf("verify %s: %w", subject, err)
	}

	var regressions []string
	for _, url := range urls {
		before, after := entry.StatusCodesBefore[url], statuses[url]
		line := fmt.Sprintf("%s: %s before, now %s", url, describeStatus(before), describeStatus(after))
		if isWorseStatus(c.Direction, before, after) {
			regressions = append(regressions, "  "+line)
		} else if before != after {
			c.logf("differs: %s", line)
		}
	}
	return c.verifier.reportVerification(subject, "request", regressions)
}

// isWorseStatus reports whether a change of HTTP status is a regression. A new 5xx or timeout always is one.
//
// A switch to minato is stricter. It also rejects a change of status class, as from 200 to 302, and any change of a
// 4xx, which could mean that access control was lost. A revert accepts both, because ingress-nginx defines the correct
// response.
func isWorseStatus(direction Direction, before, after int) bool {
	failed := func(status int) bool { return status == 0 || status >= http.StatusInternalServerError }
	switch {
	case failed(before) || before == after:
		return false
	case failed(after):
		return true
	case direction == Revert:
		return false
	}
	return before >= http.StatusBadRequest || before/100 != after/100
}

func describeStatus(status int) string {
	if status == 0 {
		return "no answer"
	}
	return fmt.Sprint("status ", status)
}
