// Package podcontrol serves the read-only control socket of an agent, DNS pod or Ingress pod. Package inspect/installed
// queries the sockets of all pods and merges the responses.
package podcontrol

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"minato/internal/apply/status"
	"minato/internal/inspect/flows"
	"minato/internal/inspect/flows/printer"
	"minato/internal/inspect/report"
	"minato/internal/inspect/show"
	"minato/internal/liveness/heartbeat"
	"minato/internal/model"
	"minato/internal/model/observed"
	"minato/internal/node"
	"minato/internal/source/kube"
	"minato/internal/sys/controlsocket"
	"minato/internal/sys/wake"
)

// Process is the state that the control socket reports on. All fields are optional, but Board and IsLeader must be set
// if Node is.
type Process struct {
	Components   []string
	IngressClass string            // the class of Ingresses that the process serves
	ProxyService model.ServiceName // the Service that exposes the Ingress pods
	Standby      bool              // a newer agent has taken over the node
	CheckReady   func() error      // returns an error until the initial sync is complete
	APIErrors    *kube.APIErrors

	Node           *node.Node // nil while the process does not serve
	Board          *status.Board
	IsLeader       *atomic.Bool
	UsesController bool                     // a controller pod does the leader's work
	ProxySettings  *model.KubeProxySettings // nil if the proxy component is disabled
	// CheckNodeList returns an error while an agent's Nodes come from a list that the controller does not renew.
	CheckNodeList   func() error
	HeartbeatStatus func() heartbeat.Status // nil unless the process is an agent with a heartbeat key
}

// Server serves a pod's control socket. It outlives agent restarts, so it can explain why an agent is not serving. It
// is safe for concurrent use.
type Server struct {
	Stop    func() // closes the socket, and waits for the requests in progress
	process atomic.Pointer[Process]
}

// Start serves the control socket in the background. If the socket name is in use, Start logs a warning and keeps
// retrying, because the pod works without the socket.
func Start(log *slog.Logger) *Server {
	ctx, cancel := context.WithCancel(context.Background())
	var serving sync.WaitGroup
	s := &Server{Stop: func() {
		cancel()
		serving.Wait()
	}}
	s.SetProcess(Process{})

	serving.Go(func() {
		b := controlsocket.Backend{
			Status:   s.handleStatus,
			Show:     s.handleShow,
			Diff:     s.handleDiff,
			Flows:    s.handleFlows,
			Observed: s.handleObserved,
			Inspect:  s.handleInspect,
		}
		for first := true; ; first = false {
			if err := controlsocket.ServeInContainer(ctx, b); err != nil && first {
				log.Warn("minato status cannot ask this pod; trying again", "error", err)
			}
			if wake.Sleep(ctx, time.Second) != nil {
				return
			}
		}
	})
	return s
}

// SetProcess replaces the state that the server reports on.
func (s *Server) SetProcess(p Process) { s.process.Store(&p) }

var errNotServing = errors.New("the agent does not serve its node now; `minato status` says why")

// requireProxyProcess returns the current Process, or an error unless it is serving with the proxy component.
func (s *Server) requireProxyProcess() (*Process, error) {
	p := s.process.Load()
	if p.Node == nil {
		return nil, errNotServing
	}
	if !slices.Contains(p.Components, report.ComponentProxy) {
		return nil, errors.New("the pod runs without the component proxy")
	}
	return p, nil
}

func (s *Server) handleStatus(_ context.Context, _ controlsocket.Query, w io.Writer) (int, error) {
	return 0, json.NewEncoder(w).Encode(s.process.Load().buildReport())
}

func (s *Server) handleShow(_ context.Context, view string, q controlsocket.Query, w io.Writer) error {
	p := s.process.Load()
	if p.Node == nil {
		return errNotServing
	}
	return p.Node.WriteView(w, view, q)
}

// handleDiff writes the differences between the kernel and the plan as a JSON array of strings.
func (s *Server) handleDiff(ctx context.Context, _ controlsocket.Query, w io.Writer) (int, error) {
	p, err := s.requireProxyProcess()
	if err != nil {
		return 0, err
	}
	differences, err := p.Node.Diff(ctx)
	if err != nil {
		return 0, err
	}
	return 0, json.NewEncoder(w).Encode(differences)
}

// handleObserved writes an observed.Report, which is empty while the process does not serve.
func (s *Server) handleObserved(_ context.Context, w io.Writer) error {
	var r observed.Report
	if p := s.process.Load(); p.Node != nil {
		r = p.Node.Observe()
	}
	return json.NewEncoder(w).Encode(r)
}

// handleFlows writes the flows as JSON, one per line. The CLI adds the names of client pods, because agents have no
// RBAC permission to read pods.
func (s *Server) handleFlows(ctx context.Context, q controlsocket.Query, w io.Writer) error {
	p, err := s.requireProxyProcess()
	if err != nil {
		return err
	}

	filter, err := show.ResolveService(p.Node.Snapshot(), q)
	if err != nil {
		return err
	}

	if q.Watch {
		// Flush the response header, so that the client knows the watch has started.
		if _, err := io.WriteString(w, "\n"); err != nil {
			return err
		}
	}

	err = printer.Print(ctx, w, printer.Config{
		Nodes:         []printer.Node{p.Node},
		Snapshot:      p.Node.Snapshot,
		ServiceFilter: filter,
		Output:        controlsocket.OutputJSON,
		Watch:         q.Watch,
	})
	if err != nil || q.Watch {
		return err
	}

	// End the list with an EventEndOfFlows record. If there were no flows, the CLI prints the record's Reason instead.
	svc := p.Node.Snapshot().Service(filter)
	return json.NewEncoder(w).Encode(flows.Flow{Event: report.EventEndOfFlows, Reason: printer.EmptyListMessage(svc)})
}
