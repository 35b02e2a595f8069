//go:build linux

package kubelet

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"time"

	v1 "k8s.io/api/core/v1"
	httpprobe "k8s.io/kubernetes/pkg/probe/http"
)

// hookRunner runs the lifecycle hooks of containers.
type hookRunner struct {
	runtime *nodeRuntime
	// dial connects from the node's network namespace.
	dial     func(ctx context.Context, network, address string) (net.Conn, error)
	nodeIP   string
	recorder *recorder
}

// run runs a lifecycle hook until it completes or ctx is done (see pkg/kubelet/lifecycle). It returns a failure
// message, or "" if the hook succeeded.
func (r *hookRunner) run(ctx context.Context, pod *v1.Pod, c *v1.Container, id string, ips []string,
	hook *v1.LifecycleHandler) (failure string) {
	where := fmt.Sprintf("for Container %q in Pod %q failed - error: ", c.Name, formatPod(pod))

	switch {
	case hook.Exec != nil:
		output, code, err := r.runtime.execInContainer(ctx, id, hook.Exec.Command, 0)
		if err == nil && code != 0 {
			err = fmt.Errorf("command '%v' exited with %d", hook.Exec.Command, code)
		}
		if err != nil {
			return fmt.Sprintf("Exec lifecycle hook (%v) %s%v, message: %q", hook.Exec.Command, where, err, output)
		}
	case hook.HTTPGet != nil:
		if err := r.runHTTPHook(ctx, pod, c, ips, hook.HTTPGet); err != nil {
			return fmt.Sprintf("HTTP lifecycle hook (%s) %s%v", hook.HTTPGet.Path, where, err)
		}
	case hook.Sleep != nil:
		select {
		case <-time.After(time.Duration(hook.Sleep.Seconds) * time.Second):
		case <-ctx.Done():
			return fmt.Sprintf("Sleep lifecycle hook (%d) %scontainer terminated before sleep hook finished",
				hook.Sleep.Seconds, where)
		}
	default: // tcpSocket: the API only accepts it for compatibility
		return fmt.Sprintf("Cannot run handler: invalid handler: %v", hook)
	}
	return ""
}

// runHTTPHook sends the request of an httpGet hook; any response counts as success. If the server answers an HTTPS
// request with plain HTTP, the request is retried over HTTP.
func (r *hookRunner) runHTTPHook(ctx context.Context, pod *v1.Pod, c *v1.Container, ips []string,
	get *v1.HTTPGetAction) error {
	request, err := httpprobe.NewRequestForHTTPGetAction(get, c, podIP(pod, ips, r.nodeIP), "lifecycle")
	if err != nil {
		return err
	}

	client := http.Client{
		CheckRedirect: httpprobe.RedirectChecker(false),
		Transport: &http.Transport{
			DialContext:       r.dial,
			DisableKeepAlives: true,
			TLSClientConfig:   &tls.Config{InsecureSkipVerify: true}, // as upstream: a hook proves nothing about identity
		},
	}

	response, err := client.Do(request.WithContext(ctx))
	if err == nil {
		return drainBody(response)
	}
	if !errors.Is(err, http.ErrSchemeMismatch) {
		return err
	}

	// The server speaks plain HTTP. Retry without the credentials, which must not be sent unencrypted.
	retry := request.Clone(ctx)
	retry.URL.Scheme = "http"
	retry.Header.Del("Authorization")
	response, retryErr := client.Do(retry)
	if retryErr != nil {
		return err // report why the original request failed
	}

	r.recorder.Event(pod, v1.EventTypeWarning, "LifecycleHTTPFallback",
		fmt.Sprintf("request to HTTPS lifecycle hook %s got HTTP response, retry with HTTP succeeded", request.URL.Host))
	return drainBody(response)
}

// drainBody reads a short response to its end and closes it, as upstream does. This waits for a hook's handler that
// sends its headers before it has finished its work.
func drainBody(response *http.Response) error {
	const limit = 10 << 10
	if response.ContentLength <= limit {
		_, _ = io.CopyN(io.Discard, response.Body, limit) // a truncated response also counts as success
	}
	return cmp.Or(response.Request.Context().Err(), response.Body.Close())
}
