// Package podcontrol answers the questions that come through the control socket of an agent, a DNS pod or an Ingress
// pod. Package inspect/installed asks them, and joins the answers of all pods. No question changes anything.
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
	"minato/internal/model"
	"minato/internal/node"
	"minato/internal/source/kube"
	"minato/internal/sys/controlsocket"
	"minato/internal/sys/wake"
)

// Process is what the answers are made of. Any field may be left out, but Board and Leading are needed with Node.
type Process struct {
	Components   []string
	IngressClass string            // of the Ingresses that it serves
	ProxyService model.ServiceName // in front of Ingress pods
	Standby      bool              // see report.Pod
	CheckReady   func() error      // says what the process has not read yet
	APIDenials   *kube.APIErrors

	Node           *node.Node // nil while the process does not serve
	Board          *status.Board
	IsLeader       *atomic.Bool
	UsesController bool                     // see report.Pod
	Proxy          *model.KubeProxySettings // nil without this job
	// SendsHeartbeats reports whether an agent sends heartbeats now.
	SendsHeartbeats func() bool
}

// Server is the control socket of a pod. It outlives the runs of an agent, so that it can tell why the agent does not
// serve. Its methods may be called from any goroutine.
type Server struct {
	Stop    func() // closes the socket, and waits for the requests in progress
	process atomic.Pointer[Process]
}

// Start opens the socket. If another process has its name, Start logs that and keeps trying: the pod works without it.
func Start(log *slog.Logger) *Server {
	ctx, cancel := context.WithCancel(context.Background())
	var serving sync.WaitGroup
	s := &Server{Stop: func() { cancel(); serving.Wait() }}
	s.SetProcess(Process{})
	serving.Go(func() {
		b := controlsocket.Backend{Status: s.handleStatus, Show: s.handleShow, Diff: s.handleDiff, Flows: s.handleFlows, Inspect: s.handleInspect}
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

// SetProcess replaces what the answers are made of.
func (s *Server) SetProcess(p Process) { s.process.Store(&p) }

var errNotServing = errors.New("the agent does not serve its node now; `minato status` says why")

// proxyProcess returns the process if it programs the node's kernel.
func (s *Server) proxyProcess() (*Process, error) {
	switch p := s.process.Load(); {
	case p.Node == nil:
		return nil, errNotServing
	case !slices.Contains(p.Components, report.ComponentProxy):
		return nil, errors.New("the pod runs without the component proxy")
	default:
		return p, nil
	}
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

// handleDiff writes a list of sentences.
func (s *Server) handleDiff(ctx context.Context, _ controlsocket.Query, w io.Writer) (int, error) {
	p, err := s.proxyProcess()
	if err != nil {
		return 0, err
	}
	differences, err := p.Node.Diff(ctx)
	if err != nil {
		return 0, err
	}
	return 0, json.NewEncoder(w).Encode(differences)
}

// handleFlows writes objects, one a line. The client adds the names of client pods, because agents may not read pods.
func (s *Server) handleFlows(ctx context.Context, q controlsocket.Query, w io.Writer) error {
	p, err := s.proxyProcess()
	if err != nil {
		return err
	}

	filter, err := show.ResolveService(p.Node.Snapshot(), q)
	if err != nil {
		return err
	}

	if q.Watch {
		if _, err := io.WriteString(w, "\n"); err != nil { // sends the header, so the client knows that the agent listens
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

	return json.NewEncoder(w).Encode(
		flows.Flow{Event: report.EventEnd, Reason: printer.EmptyListMessage(p.Node.Snapshot().Service(filter))})
}
