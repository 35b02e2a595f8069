package agent

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"minato/internal/source"
	"minato/internal/source/kube"
)

// state tells whether an agent has read all that its components need. Only then may it take over from another agent,
// send heartbeats, and pass its probes. A state stays complete if the API fails later, because the last known one stays
// in force: all agents of a cluster would otherwise give up at once.
type state struct {
	builder    *source.Builder
	refusals   *kube.APIErrors
	components Components
	node       string
	since      time.Time // the agent has been reading
	recalled   bool      // an earlier agent on this node has reached the API

	complete atomic.Bool
	beside   atomic.Bool // another agent serves the node
}

// err says what is missing, and why. It is nil if the state is complete.
func (s *state) err() error {
	if s.complete.Load() {
		return nil
	}
	missing := s.missing()
	if missing == "" {
		s.complete.Store(true)
		return nil
	}
	if refusal := s.refusals.Err(); refusal != nil {
		return fmt.Errorf("%s: %w", missing, refusal)
	}
	return errors.New(missing)
}

func (s *state) missing() string {
	now := s.builder.Current()
	c := s.components
	switch {
	case !now.Complete:
		return "the cluster's Services, EndpointSlices and Nodes have not all been read"
	case c.DNS && !now.DNSSynced:
		return "the Corefile has not been read"
	case c.LoadBalancer && now.LoadBalancing == nil:
		return "the configuration of load balancers has not been read"
	case c.Ingress && !now.IngressesSynced:
		return "the Ingresses and their Secrets have not been read"
	case s.refusals.IsWatchForbidden():
		return "changes of the cluster cannot be followed"
	case now.NodeByName(s.node) == nil:
		return "the cluster has no Node " + s.node
	}
	return ""
}

// await waits until the state is complete, or ctx ends.
func (s *state) await(ctx context.Context) {
	changed, cancel := s.builder.Subscribe()
	defer cancel()
	for ctx.Err() == nil && s.err() != nil {
		select {
		case <-ctx.Done():
		case <-changed:
		case <-time.After(lookAgain): // a right that is granted need not change a snapshot
		}
	}
}

// followState says why the state is not complete, after a moment and then once a minute. If the API just cannot be
// reached and no agent waits to be replaced, the log of the client is enough.
func (a *agent) followState() {
	s := &a.state
	s.builder = a.builder
	s.refusals = &a.servers.Errors
	s.components = a.Components
	s.node = a.NodeName
	s.since = time.Now()
	s.recalled = len(a.memory.Addrs) > 0
	a.Run("state", func(ctx context.Context) error {
		for wait := nodeTime; ; wait = min(2*wait, time.Minute) {
			brief, cancel := context.WithTimeout(ctx, wait)
			s.await(brief)
			cancel()
			err := s.err()
			switch {
			case err == nil || ctx.Err() != nil:
				<-ctx.Done()
				return nil
			case s.beside.Load() && (s.refusals.Err() != nil || s.builder.Current().Complete || wait == time.Minute):
				a.api.RecordNodeWarning(s.node, "AgentNotReady", "the new agent does not replace the running one: "+err.Error())
			case s.refusals.Err() != nil:
				a.api.RecordNodeWarning(s.node, "AgentNotReady", "the agent is not ready: "+err.Error())
			default:
				continue
			}
			wait = time.Minute
		}
	})
}
