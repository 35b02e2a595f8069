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

// maxParallelRequests is the most pods that are asked at a time. Each costs the API server a connection, and its node a process.
const maxParallelRequests = 64

func (c *Cluster) longTimeout() time.Duration { return 4 * c.Timeout }

// notFoundError is the error of a pod that does not know what was asked for, such as a Service.
type notFoundError string

func (e notFoundError) Error() string { return string(e) }

// sendRequest sends a request to a pod. The pod may be silent for timeout: before its answer, and unless the request is a
// watch, also within it.
func (c *Cluster) sendRequest(ctx context.Context, p Pod, path string, params url.Values, timeout time.Duration) (io.ReadCloser,
	error) {
	if p.NotRunningReason != "" {
		return nil, errors.New("its container is not running: " + p.NotRunningReason)
	}

	ctx, cancel := context.WithCancelCause(ctx)
	body := &responseBody{
		ctx:       ctx,
		cancel:    cancel,
		timeout:   timeout,
		watch:     params.Has("watch"),
		idleTimer: time.AfterFunc(timeout, func() { cancel(fmt.Errorf("no answer within %s", timeout)) }),
	}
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

	text, _ := io.ReadAll(io.LimitReader(body, 64<<10))
	if response.StatusCode == http.StatusNotFound {
		return nil, notFoundError(strings.TrimSpace(string(text)))
	}
	return nil, errors.New(strings.TrimSpace(string(text)))
}

// responseBody is the body of a response. Its timeout does not count the time that the reader spends elsewhere.
type responseBody struct {
	body      io.ReadCloser
	ctx       context.Context
	cancel    context.CancelCauseFunc
	idleTimer *time.Timer
	timeout   time.Duration
	watch     bool
}

func (b *responseBody) Read(p []byte) (int, error) {
	if !b.watch {
		b.idleTimer.Reset(b.timeout)
		defer b.idleTimer.Stop()
	}
	n, err := b.body.Read(p)
	return n, b.translateError(err)
}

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

// getJSON sends a request to a pod, and reads the answer as JSON.
func getJSON[T any](ctx context.Context, c *Cluster, p Pod, path string, params url.Values, timeout time.Duration) (T, error) {
	var result T
	body, err := c.sendRequest(ctx, p, path, params, timeout)
	if err != nil {
		return result, err
	}
	defer body.Close()

	text, err := io.ReadAll(body) // to its end, so that the connection can be used again
	if err != nil {
		return result, err
	}
	if err := json.Unmarshal(text, &result); err != nil {
		return result, fmt.Errorf("read the answer: %w", err)
	}
	return result, nil
}

// fetchReport asks a pod for its state.
func (c *Cluster) fetchReport(ctx context.Context, p Pod) (*report.Pod, error) {
	r, err := getJSON[report.Pod](ctx, c, p, "/status", nil, c.Timeout)
	if err != nil {
		return nil, err
	}
	return &r, nil
}

// forEachParallel calls f for 0 to n-1, with a limited number of calls at a time. The calls start in this order.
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

// node is a node with its agents, of which there are two during an update.
type node struct {
	name   string
	agents []Pod
}

// groupAgentsByNode groups the agents among the result of find.
func groupAgentsByNode(pods []Pod) (nodes []node) {
	for _, p := range filter(pods, func(p Pod) bool { return isAgent(p) && p.Node != "" }) {
		if len(nodes) == 0 || nodes[len(nodes)-1].name != p.Node {
			nodes = append(nodes, node{name: p.Node})
		}
		nodes[len(nodes)-1].agents = append(nodes[len(nodes)-1].agents, p)
	}
	return nodes
}

// listAgentNodes lists the nodes with agents: all, or only the named one.
func (c *Cluster) listAgentNodes(ctx context.Context, only string) ([]node, error) {
	pods, _, err := c.findPods(ctx, only)
	if err != nil {
		return nil, err
	}
	if nodes := groupAgentsByNode(pods); len(nodes) > 0 {
		return nodes, nil
	}
	return nil, errors.New("minato has no agent here, so it programs no kernel; `minato status` lists the pods")
}

// tryAgents calls f for the agents of the node until one answers; the others do not serve the node. Without an answer, it
// returns the error of the oldest one, which most likely does.
func (n node) tryAgents(f func(Pod) error) (err error) {
	for _, p := range n.agents {
		if err = f(p); err == nil || errors.As(err, new(notFoundError)) {
			break
		}
	}
	return err
}

// getNodeJSON is ask for the agent that serves a node.
func getNodeJSON[T any](ctx context.Context, c *Cluster, n node, path string, params url.Values,
	timeout time.Duration) (result T, err error) {
	err = n.tryAgents(func(p Pod) (err error) {
		result, err = getJSON[T](ctx, c, p, path, params, timeout)
		return err
	})
	return result, err
}

// namesByMessage collects the names of nodes or pods by a text, so that thousands with the same error take one line.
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

// incompleteError is the error of a command that some nodes have not answered; errs has one element for each node.
func incompleteError(nodes []node, errs []error) error {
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
