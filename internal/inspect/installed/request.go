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

// parallel is the most pods that are asked at a time. Each costs the API server a connection, and its node a process.
const parallel = 64

func (c *Cluster) longTimeout() time.Duration { return 4 * c.Timeout }

// notFound is the error of a pod that does not know what was asked for, such as a Service.
type notFound string

func (e notFound) Error() string { return string(e) }

// open sends a request to a pod. The pod may be silent for timeout: before its answer, and unless the request is a
// watch, also within it.
func (c *Cluster) open(ctx context.Context, p Pod, path string, v url.Values, timeout time.Duration) (io.ReadCloser,
	error) {
	if p.NotRunningReason != "" {
		return nil, errors.New("its container is not running: " + p.NotRunningReason)
	}

	ctx, cancel := context.WithCancelCause(ctx)
	a := &answer{
		ctx:     ctx,
		cancel:  cancel,
		timeout: timeout,
		watch:   v.Has("watch"),
		silence: time.AfterFunc(timeout, func() { cancel(fmt.Errorf("no answer within %s", timeout)) }),
	}
	defer a.silence.Stop()

	request := (&http.Request{
		Method: http.MethodGet,
		Header: http.Header{},
		URL:    &url.URL{Scheme: "http", Host: p.host(), Path: path, RawQuery: v.Encode()},
	}).WithContext(ctx)

	response, err := c.pods.RoundTrip(request)
	if err != nil {
		defer cancel(nil)
		return nil, a.explain(err)
	}

	a.body = response.Body
	if response.StatusCode == http.StatusOK {
		return a, nil
	}
	defer a.Close()

	text, _ := io.ReadAll(io.LimitReader(a, 64<<10))
	if response.StatusCode == http.StatusNotFound {
		return nil, notFound(strings.TrimSpace(string(text)))
	}
	return nil, errors.New(strings.TrimSpace(string(text)))
}

// answer is the body of a response. Its timeout does not count the time that the reader spends elsewhere.
type answer struct {
	body    io.ReadCloser
	ctx     context.Context
	cancel  context.CancelCauseFunc
	silence *time.Timer
	timeout time.Duration
	watch   bool
}

func (a *answer) Read(p []byte) (int, error) {
	if !a.watch {
		a.silence.Reset(a.timeout)
		defer a.silence.Stop()
	}
	n, err := a.body.Read(p)
	return n, a.explain(err)
}

func (a *answer) explain(err error) error {
	switch {
	case err == nil || (err == io.EOF && a.body != nil):
		return err
	case a.ctx.Err() != nil:
		return context.Cause(a.ctx)
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF), errors.Is(err, io.ErrClosedPipe):
		return errors.New("the pod has closed the connection")
	}
	return err
}

func (a *answer) Close() error {
	defer a.cancel(nil)
	return a.body.Close()
}

// ask sends a request to a pod, and reads the answer as JSON.
func ask[T any](ctx context.Context, c *Cluster, p Pod, path string, v url.Values, timeout time.Duration) (T, error) {
	var result T
	body, err := c.open(ctx, p, path, v, timeout)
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

// report asks a pod for its state.
func (c *Cluster) report(ctx context.Context, p Pod) (*report.Pod, error) {
	r, err := ask[report.Pod](ctx, c, p, "/status", nil, c.Timeout)
	if err != nil {
		return nil, err
	}
	return &r, nil
}

// each calls f for 0 to n-1, with a limited number of calls at a time. The calls start in this order.
func each(n int, f func(i int)) {
	var running sync.WaitGroup
	slots := make(chan struct{}, parallel)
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

// nodesOf groups the agents among the result of find.
func nodesOf(pods []Pod) (all []node) {
	for _, p := range where(pods, func(p Pod) bool { return isAgent(p) && p.Node != "" }) {
		if len(all) == 0 || all[len(all)-1].name != p.Node {
			all = append(all, node{name: p.Node})
		}
		all[len(all)-1].agents = append(all[len(all)-1].agents, p)
	}
	return all
}

// nodes lists the nodes with agents: all, or only the named one.
func (c *Cluster) nodes(ctx context.Context, only string) ([]node, error) {
	pods, _, err := c.find(ctx, only)
	if err != nil {
		return nil, err
	}
	if all := nodesOf(pods); len(all) > 0 {
		return all, nil
	}
	return nil, errors.New("minato has no agent here, so it programs no kernel; `minato status` lists the pods")
}

// first calls f for the agents of the node until one answers; the others do not serve the node. Without an answer, it
// returns the error of the oldest one, which most likely does.
func (n node) first(f func(Pod) error) (err error) {
	for _, p := range n.agents {
		if err = f(p); err == nil || errors.As(err, new(notFound)) {
			break
		}
	}
	return err
}

// askNode is ask for the agent that serves a node.
func askNode[T any](ctx context.Context, c *Cluster, n node, path string, v url.Values,
	timeout time.Duration) (result T, err error) {
	err = n.first(func(p Pod) (err error) {
		result, err = ask[T](ctx, c, p, path, v, timeout)
		return err
	})
	return result, err
}

// grouped collects the names of nodes or pods by a text, so that thousands with the same error take one line.
type grouped map[string][]string

func (g grouped) add(text, name string) {
	if names := g[text]; len(names) == 0 || names[len(names)-1] != name {
		g[text] = append(names, name)
	}
}

// lines returns "NAMES: TEXT" for each text, sorted.
func (g grouped) lines() (all []string) {
	for _, text := range slices.Sorted(maps.Keys(g)) {
		all = append(all, few(g[text])+": "+text)
	}
	return all
}

// incomplete is the error of a command that some nodes have not answered; errs has one element for each node.
func incomplete(nodes []node, errs []error) error {
	failures := grouped{}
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
