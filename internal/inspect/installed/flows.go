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
	"minato/internal/inspect/show"
	"minato/internal/model"
	"minato/internal/model/observed"
	"minato/internal/source/kube"
	"minato/internal/sys/controlsocket"
)

// flowList merges the connection lists of several nodes into one output.
type flowList struct {
	*Cluster
	query          url.Values
	service        model.ServiceName // the Service that the query selects; zero for all
	isWatch        bool
	cancelRequests context.CancelCauseFunc // called when writing the output fails

	mu          sync.Mutex // guards the fields below
	out         *printer.Writer
	emptyReason string // printed if the list is empty
}

// Flows prints the connections of q.Node, or of all nodes. With q.Watch it continues until ctx is canceled or no node
// is left, and calls lost for each node that stops responding. The error names the nodes whose connections are missing.
//
// A summary, and any output with q.L7, also has the HTTP requests and failed names that the pods on these nodes report.
func (c *Cluster) Flows(ctx context.Context, q controlsocket.Query, w io.Writer, lost func(error)) error {
	pods, forbidden, err := c.findPods(ctx, q.Node)
	if err != nil {
		return err
	}

	out := printer.NewWriter(w, q.Output, q.Watch, printer.TerminalOf(q))
	nodes := groupAgentsByNode(pods)
	if len(nodes) == 0 && !out.WantsReports() {
		return errNoAgent
	}
	if q.Watch && len(nodes) > maxParallelRequests {
		return fmt.Errorf("--watch follows at most %d nodes, and this cluster has %d; choose one with --node",
			maxParallelRequests,
			len(nodes))
	}

	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)

	l := &flowList{
		Cluster:        c,
		isWatch:        q.Watch,
		cancelRequests: stop,
		out:            out,
		service:        show.ParseSelector(q),
		query:          url.Values{"selector": {q.Selector}, "namespace": {q.Namespace}},
	}
	if q.Watch {
		l.query.Set("watch", "true")
	}

	// Ask for the reports meanwhile, so that a dead node is waited for only once.
	var reports observed.Reports
	var observing sync.WaitGroup
	if out.WantsReports() {
		observing.Go(func() { reports = c.observePods(ctx, &podList{pods: pods, forbidden: forbidden}, c.Timeout) })
	}

	errs := make([]error, len(nodes))
	nodeDone := make([]chan struct{}, len(nodes)) // closed when a node has finished printing
	for i := range nodeDone {
		nodeDone[i] = make(chan struct{})
	}

	forEachParallel(len(nodes), func(i int) {
		defer close(nodeDone[i])
		body, clients, err := l.requestNodeFlows(ctx, nodes[i])
		// Without --watch, the nodes are queried in parallel but print in order.
		if !q.Watch && i > 0 {
			<-nodeDone[i-1]
		}
		if err == nil {
			defer body.Close()
			err = l.printFlows(body, clients)
		}
		errs[i] = err

		// A watch ends only if the node fails, so tell the user at once. The other nodes continue.
		if q.Watch && ctx.Err() == nil && !isNotFound(err) {
			l.withOutputLock(func() error {
				lost(unreachedNodesError(nodes[i:i+1], errs[i:i+1]))
				return nil
			})
		}
	})

	observing.Wait()
	return l.finish(ctx, nodes, errs, reports)
}

// finish completes the output and returns the command's overall error. errs has one element per node.
func (l *flowList) finish(ctx context.Context, nodes []node, errs []error, reports observed.Reports) error {
	if err := context.Cause(ctx); err != nil {
		if l.isWatch && errors.Is(err, context.Canceled) {
			return nil
		}
		return err
	}

	anySucceeded := slices.Contains(errs, nil)
	// If all nodes failed, prefer a "not found" error, such as an unknown Service, because it helps the user most.
	if i := slices.IndexFunc(errs, isNotFound); i >= 0 && !anySucceeded {
		return errs[i]
	}
	if l.isWatch {
		return errors.New("no node is left to watch")
	}

	if l.out.WantsReports() {
		if err := l.out.WriteReports(reports, l.service, l.findClientWorkloads(ctx, reports)); err != nil {
			return err
		}
	}

	missing := unreachedNodesError(nodes, errs)
	if len(nodes) == 0 {
		missing = errNoAgent
	}
	if missing != nil {
		l.emptyReason = "" // do not explain an empty list: the missing nodes may have connections
	}
	return errors.Join(l.out.End(l.emptyReason), missing)
}

// findClientWorkloads returns the workloads by IP if a report has failed names. The client of a DNS pod may be on any
// node.
func (l *flowList) findClientWorkloads(ctx context.Context, reports observed.Reports) map[netip.Addr]string {
	if !slices.ContainsFunc(reports.Reports, func(r observed.Report) bool { return len(r.FailedNames) > 0 }) {
		return nil
	}
	return l.listClients(ctx, "").workloads
}

// nodeClients has the "namespace/name" of pods and of their workloads, by the pods' IPs.
type nodeClients struct {
	pods, workloads map[netip.Addr]string
}

// requestNodeFlows requests the connections of a node. clients is empty if the account may not list pods in all
// namespaces.
func (l *flowList) requestNodeFlows(ctx context.Context, n node) (body io.ReadCloser, clients nodeClients, err error) {
	err = n.tryAgents(func(p Pod) (err error) {
		body, err = l.sendRequest(ctx, p, "/flows", l.query, l.longTimeout())
		return err
	})
	if err != nil {
		return nil, clients, err
	}
	return body, l.listClients(ctx, "spec.nodeName="+n.name), nil
}

// listClients looks up the pods that match a field selector. It ignores errors, because the output is still useful
// without pod names.
func (l *flowList) listClients(ctx context.Context, fieldSelector string) (clients nodeClients) {
	ctx, cancel := context.WithTimeout(ctx, l.Timeout)
	defer cancel()

	list, err := l.api.CoreV1().Pods(metav1.NamespaceAll).List(ctx,
		metav1.ListOptions{FieldSelector: fieldSelector, ResourceVersion: "0"})
	if err != nil {
		return clients
	}

	var pods []model.Pod
	clients.pods = map[netip.Addr]string{}
	for _, pod := range list.Items {
		pods = append(pods, kube.ConvertPod(&pod))
		if pod.Spec.HostNetwork || pod.Status.Phase != corev1.PodRunning {
			continue
		}
		for _, ip := range pod.Status.PodIPs {
			if a, err := netip.ParseAddr(ip.IP); err == nil {
				clients.pods[a] = pod.Namespace + "/" + pod.Name
			}
		}
	}
	clients.workloads = flows.WorkloadsByAddr(pods)
	return clients
}

// printFlows prints the connections that a node sends. It returns nil at the end of a complete list.
func (l *flowList) printFlows(body io.Reader, clients nodeClients) error {
	if l.isWatch {
		l.withOutputLock(l.out.Begin)
	}

	objects := json.NewDecoder(body)
	for {
		var f flows.Flow
		var syntax *json.SyntaxError
		err := objects.Decode(&f)
		switch {
		case err == io.EOF:
			return errors.New("the pod has closed the connection")
		case errors.As(err, &syntax): // once the response has started, the pod sends errors as plain text
			text, _ := io.ReadAll(objects.Buffered())
			return errors.New(oneLine(string(bytes.TrimSpace(text))))
		case err != nil:
			return err
		}

		switch f.Event {
		case report.EventEndOfFlows:
			l.withOutputLock(func() error {
				l.emptyReason = f.Reason
				return nil
			})
			return nil
		case printer.EventMissed:
			l.withOutputLock(func() error { return l.out.WriteMissed(f.Node) })
		default:
			f.ClientPod = clients.pods[f.Client.Addr()]
			f.ClientWorkload = clients.workloads[f.Client.Addr()]
			l.withOutputLock(func() error { return l.out.WriteFlow(f) })
		}
	}
}

// withOutputLock calls f with exclusive access to the output. If f fails, the requests to all nodes are canceled.
func (l *flowList) withOutputLock(f func() error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := f(); err != nil {
		l.cancelRequests(err)
	}
}
