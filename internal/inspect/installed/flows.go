package installed

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"net/url"
	"slices"
	"sync"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/inspect/flows"
	"minato/internal/inspect/flows/printer"
	"minato/internal/inspect/report"
	"minato/internal/sys/controlsocket"
)

// flowList joins the connections of several nodes.
type flowList struct {
	*Cluster
	query url.Values
	watch bool
	stop  context.CancelCauseFunc // ends all nodes, because the reader has gone

	mu          sync.Mutex // guards the fields below
	out         *printer.Writer
	emptyReason string // explains an empty list
}

// Flows prints the connections of q.Node, or of all nodes. With q.Watch it goes on until ctx ends or no node is left,
// and calls lost for each node that stops answering. The error names the nodes whose connections are missing.
func (c *Cluster) Flows(ctx context.Context, q controlsocket.Query, w io.Writer, lost func(error)) error {
	nodes, err := c.listAgentNodes(ctx, q.Node)
	if err != nil {
		return err
	}
	if q.Watch && len(nodes) > maxParallelRequests {
		return fmt.Errorf("--watch follows at most %d nodes, and this cluster has %d; choose one with --node", maxParallelRequests,
			len(nodes))
	}

	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)

	l := &flowList{
		Cluster: c,
		watch:   q.Watch,
		stop:    stop,
		out:     printer.NewWriter(w, q.Output, q.Watch),
		query:   url.Values{"selector": {q.Selector}, "namespace": {q.Namespace}},
	}
	if q.Watch {
		l.query.Set("watch", "true")
	}

	errs := make([]error, len(nodes))
	turns := make([]chan struct{}, len(nodes)) // a list prints one node after the other
	for i := range turns {
		turns[i] = make(chan struct{})
	}

	forEachParallel(len(nodes), func(i int) {
		defer close(turns[i])
		body, clients, err := l.openNode(ctx, nodes[i])
		if !q.Watch && i > 0 {
			<-turns[i-1]
		}
		if err == nil {
			defer body.Close()
			err = l.printFlows(body, clients)
		}
		errs[i] = err
		if q.Watch && ctx.Err() == nil && !errors.As(err, new(notFoundError)) {
			l.withOutput(func() error { lost(incompleteError(nodes[i:i+1], errs[i:i+1])); return nil })
		}
	})
	return l.finish(ctx, nodes, errs)
}

// finish finishes the output, and returns the error of the command.
func (l *flowList) finish(ctx context.Context, nodes []node, errs []error) error {
	if err := context.Cause(ctx); err != nil {
		if l.watch && errors.Is(err, context.Canceled) {
			return nil
		}
		return err
	}

	if i := slices.IndexFunc(errs, func(err error) bool { return errors.As(err, new(notFoundError)) }); i >= 0 &&
		!slices.Contains(errs, nil) {
		return errs[i]
	}
	if l.watch {
		return errors.New("no node is left to watch")
	}

	missing := incompleteError(nodes, errs)
	if missing != nil {
		l.emptyReason = "" // the other nodes may have connections
	}
	return errors.Join(l.out.End(l.emptyReason), missing)
}

// openNode asks a node for its connections. clients are the names of its pods; there are none without the right to list
// the pods of all namespaces.
func (l *flowList) openNode(ctx context.Context, n node) (body io.ReadCloser, clients map[netip.Addr]string,
	err error) {
	err = n.tryAgents(func(p Pod) (err error) {
		body, err = l.sendRequest(ctx, p, "/flows", l.query, l.longTimeout())
		return err
	})
	if err != nil {
		return nil, nil, err
	}

	ctx, cancel := context.WithTimeout(ctx, l.Timeout)
	defer cancel()

	clients = map[netip.Addr]string{}
	list, err := l.api.CoreV1().Pods(metav1.NamespaceAll).List(ctx,
		metav1.ListOptions{FieldSelector: "spec.nodeName=" + n.name, ResourceVersion: "0"})
	if err != nil {
		return body, clients, nil
	}

	for _, pod := range list.Items {
		for _, ip := range pod.Status.PodIPs {
			if a, err := netip.ParseAddr(ip.IP); err == nil && !pod.Spec.HostNetwork && pod.Status.Phase == corev1.PodRunning {
				clients[a] = pod.Namespace + "/" + pod.Name
			}
		}
	}
	return body, clients, nil
}

// printFlows prints the connections that a node sends. It returns nil at the end of a complete list.
func (l *flowList) printFlows(body io.Reader, clients map[netip.Addr]string) error {
	if l.watch {
		l.withOutput(l.out.Begin)
	}

	for objects := json.NewDecoder(body); ; {
		var f flows.Flow
		var syntax *json.SyntaxError
		switch err := objects.Decode(&f); {
		case err == io.EOF:
			return errors.New("the pod has closed the connection")
		case errors.As(err, &syntax): // an error after the first byte of the answer is plain text
			text, _ := io.ReadAll(objects.Buffered())
			return errors.New(oneLine(string(bytes.TrimSpace(text))))
		case err != nil:
			return err
		}

		switch f.Event {
		case report.EventEnd:
			l.withOutput(func() error { l.emptyReason = f.Reason; return nil })
			return nil
		case printer.EventMissed:
			l.withOutput(func() error { return l.out.WriteMissed(f.Node) })
		default:
			f.ClientPod = clients[f.Client.Addr()]
			l.withOutput(func() error { return l.out.WriteFlow(f) })
		}
	}
}

// withOutput calls f while no other node prints.
func (l *flowList) withOutput(f func() error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := f(); err != nil {
		l.stop(err)
	}
}
