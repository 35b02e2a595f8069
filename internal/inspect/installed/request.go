package installed

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"minato/internal/inspect/report"
)

// maxParallelRequests limits how many pods are queried at once. Each request costs a connection to the API server and a
// process on the node.
const maxParallelRequests = 64

// maxIdleConnections limits how many connections to pods are kept for later requests. In a cluster with more pods,
// every poll of the dashboard starts a new process in each.
const maxIdleConnections = 512

// longTimeout is the timeout for slow operations, such as listing pods or dumping kernel state.
func (c *Cluster) longTimeout() time.Duration { return 4 * c.Timeout }

// notFoundError means that a pod does not know the requested object, such as a Service.
type notFoundError string

func (e notFoundError) Error() string { return string(e) }

func isNotFound(err error) bool { return errors.As(err, new(notFoundError)) }

// sendRequest sends a GET request to a pod and returns the response body. timeout limits the wait for the response and,
// unless the request is a watch, each read of the body.
func (c *Cluster) sendRequest(
	ctx context.Context, p Pod, path string, params url.Values, timeout time.Duration,
) (io.ReadCloser,
	error) {
	if p.NotRunningReason != "" {
		return nil, errors.New("its container is not running: " + p.NotRunningReason)
	}
	if c.IsNodeDown != nil && c.IsNodeDown(p.Node) {
		return nil, errors.New("its node is down")
	}

	ctx, cancel := context.WithCancelCause(ctx)
	body := &responseBody{
		ctx:       ctx,
		cancel:    cancel,
		timeout:   timeout,
		isWatch:   params.Has("watch"),
		idleTimer: time.AfterFunc(timeout, func() { cancel(fmt.Errorf("no answer within %s", timeout)) }),
	}
	// The timer first limits the wait for the response headers. Read restarts it for the body.
	defer body.idleTimer.Stop()

	request := (&http.Request{
		Method: http.MethodGet,
		Header: http.Header{},
		URL:    &url.URL{Scheme: "http", Host: p.urlHost(), Path: path, RawQuery: params.Encode()},
	}).WithContext(ctx)

	response, err := c.podTransport.RoundTrip(request)
	if err != nil {
		defer cancel(nil)
		return nil, body.translateError(err)
	}

	body.body = response.Body
	if response.StatusCode == http.StatusOK {
		return body, nil
	}
	defer body.Close()

	// The body of any other response is the error message.
	text, _ := io.ReadAll(io.LimitReader(body, 64<<10))
	if response.StatusCode == http.StatusNotFound {
		return nil, notFoundError(strings.TrimSpace(string(text)))
	}
	return nil, errors.New(strings.TrimSpace(string(text)))
}

// responseBody is a response body with an idle timeout. The timeout runs only during Read, so a slow consumer does not
// trigger it.
type responseBody struct {
	body      io.ReadCloser
	ctx       context.Context
	cancel    context.CancelCauseFunc
	idleTimer *time.Timer
	timeout   time.Duration
	isWatch   bool
}

func (b *responseBody) Read(p []byte) (int, error) {
	if !b.isWatch {
		b.idleTimer.Reset(b.timeout)
		defer b.idleTimer.Stop()
	}
	n, err := b.body.Read(p)
	return n, b.translateError(err)
}

// translateError replaces a low-level error with the cause of the cancellation, or with a message that users
// understand. The normal EOF of the body is kept.
func (b *responseBody) translateError(err error) error {
	switch {
	case err == nil || (err == io.EOF && b.body != nil):
		return err
	case b.ctx.Err() != nil:
		return context.Cause(b.ctx)
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF), errors.Is(err, io.ErrClosedPipe):
		return errors.New("the pod has closed the connection")
	}
	return err
}

func (b *responseBody) Close() error {
	defer b.cancel(nil)
	return b.body.Close()
}

// getJSON sends a request to a pod and decodes the JSON response.
func getJSON[T any](
	ctx context.Context, c *Cluster, p Pod, path string, params url.Values, timeout time.Duration,
) (T, error) {
	var result T
	body, err := c.sendRequest(ctx, p, path, params, timeout)
	if err != nil {
		return result, err
	}
	defer body.Close()

	text, err := io.ReadAll(body) // read to EOF, so that the connection can be reused
	if err != nil {
		return result, err
	}
	if err := json.Unmarshal(text, &result); err != nil {
		return result, fmt.Errorf("read the answer: %w", err)
	}
	return result, nil
}

func (c *Cluster) fetchReport(ctx context.Context, p Pod) (*report.Pod, error) {
	r, err := getJSON[report.Pod](ctx, c, p, "/status", nil, c.Timeout)
	if err != nil {
		return nil, err
	}
	return &r, nil
}

// forEachParallel calls f(0) to f(n-1), at most maxParallelRequests at a time, and waits for them. The calls start in
// order.
func forEachParallel(n int, f func(i int)) {
	var running sync.WaitGroup
	slots := make(chan struct{}, maxParallelRequests)
	for i := range n {
		slots <- struct{}{}
		running.Go(func() {
			defer func() { <-slots }()
			f(i)
		})
	}
	running.Wait()
}

// node is a node and its agent pods. During a rolling update there are two.
type node struct {
	name   string
	agents []Pod
}

// groupAgentsByNode groups the agents in pods by node. pods must be sorted as findPods returns them.
func groupAgentsByNode(pods []Pod) (nodes []node) {
	for _, p := range filter(pods, func(p Pod) bool { return isAgent(p) && p.Node != "" }) {
		if len(nodes) == 0 || nodes[len(nodes)-1].name != p.Node {
			nodes = append(nodes, node{name: p.Node})
		}
		last := &nodes[len(nodes)-1]
		last.agents = append(last.agents, p)
	}
	return nodes
}

// listAgentNodes lists the nodes that have an agent. If only is not empty, it returns just that node.
func (c *Cluster) listAgentNodes(ctx context.Context, only string) ([]node, error) {
	pods, _, err := c.findPods(ctx, only)
	if err != nil {
		return nil, err
	}
	if nodes := groupAgentsByNode(pods); len(nodes) > 0 {
		return nodes, nil
	}
	return nil, errNoAgent
}

var errNoAgent = errors.New("minato has no agent here, so it programs no kernel; `minato status` lists the pods")

// tryAgents calls f for each agent of the node, newest first, until one answers. During a rolling update, only the
// agent that currently serves the node does. If all fail, it returns the error of the oldest agent, which is most
// likely the serving one.
func (n node) tryAgents(f func(Pod) error) (err error) {
	for _, p := range n.agents {
		err = f(p)
		if err == nil || isNotFound(err) {
			break
		}
	}
	return err
}

// getNodeJSON calls getJSON on the agent that serves a node.
func getNodeJSON[T any](ctx context.Context, c *Cluster, n node, path string, params url.Values,
	timeout time.Duration) (result T, err error) {
	err = n.tryAgents(func(p Pod) (err error) {
		result, err = getJSON[T](ctx, c, p, path, params, timeout)
		return err
	})
	return result, err
}

// namesByMessage groups node or pod names by message, so that thousands of identical errors take one line.
type namesByMessage map[string][]string

func (g namesByMessage) add(text, name string) {
	if names := g[text]; len(names) == 0 || names[len(names)-1] != name {
		g[text] = append(names, name)
	}
}

// lines returns "NAMES: TEXT" for each text, sorted.
func (g namesByMessage) lines() (lines []string) {
	for _, text := range slices.Sorted(maps.Keys(g)) {
		lines = append(lines, joinTruncated(g[text])+": "+text)
	}
	return lines
}

// unreachedNodesError returns an error that names the nodes that did not respond, or nil if all did. errs has one
// element per node.
func unreachedNodesError(nodes []node, errs []error) error {
	failures := namesByMessage{}
	for i, err := range errs {
		if err != nil {
			failures.add(err.Error(), nodes[i].name)
		}
	}
	if len(failures) == 0 {
		return nil
	}
	return errors.New("not checked: " + strings.Join(failures.lines(), "\nnot checked: "))
}
