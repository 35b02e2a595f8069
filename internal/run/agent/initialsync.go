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

// syncState tells whether an agent has read all that its components need. Only then may it take over from another agent,
// send heartbeats, and pass its probes. A state stays complete if the API fails later, because the last known one stays
// in force: all agents of a cluster would otherwise give up at once.
type syncState struct {
	builder       *source.Builder
	apiErrors     *kube.APIErrors
	components    Components
	nodeName      string
	startedAt     time.Time // the agent has been reading
	hasSavedState bool      // an earlier agent on this node has reached the API

	complete          atomic.Bool
	otherAgentServing atomic.Bool // another agent serves the node
}

// checkComplete says what is missing, and why. It is nil if the state is complete.
func (s *syncState) checkComplete() error {
	if s.complete.Load() {
		return nil
	}
	missing := s.describeMissing()
	if missing == "" {
		s.complete.Store(true)
		return nil
	}
	if refusal := s.apiErrors.Err(); refusal != nil {
		return fmt.Errorf("%s: %w", missing, refusal)
	}
	return errors.New(missing)
}

func (s *syncState) describeMissing() string {
	snapshot := s.builder.Current()
	c := s.components
	switch {
	case !snapshot.Complete:
		return "the cluster's Services, EndpointSlices and Nodes have not all been read"
	case c.DNS && !snapshot.DNSSynced:
		return "the Corefile has not been read"
	case c.LoadBalancer && snapshot.LoadBalancing == nil:
		return "the configuration of load balancers has not been read"
	case c.Ingress && !snapshot.IngressesSynced:
		return "the Ingresses and their Secrets have not been read"
	case s.apiErrors.IsWatchForbidden():
		return "changes of the cluster cannot be followed"
	case snapshot.NodeByName(s.nodeName) == nil:
		return "the cluster has no Node " + s.nodeName
	}
	return ""
}

// awaitComplete waits until the state is complete, or ctx ends.
func (s *syncState) awaitComplete(ctx context.Context) {
	changed, cancel := s.builder.Subscribe()
	defer cancel()
	for ctx.Err() == nil && s.checkComplete() != nil {
		select {
		case <-ctx.Done():
		case <-changed:
		case <-time.After(pollInterval): // a right that is granted need not change a snapshot
		}
	}
}

// watchInitialSync says why the state is not complete, after a moment and then once a minute. If the API just cannot be
// reached and no agent waits to be replaced, the log of the client is enough.
func (a *agent) watchInitialSync() {
	s := &a.initialSync
	s.builder = a.builder
	s.apiErrors = &a.servers.Errors
	s.components = a.Components
	s.nodeName = a.NodeName
	s.startedAt = time.Now()
	s.hasSavedState = len(a.saved.Addrs) > 0
	a.Run("state", func(ctx context.Context) error {
		for wait := nodeLookupTimeout; ; wait = min(2*wait, time.Minute) {
			waitCtx, cancel := context.WithTimeout(ctx, wait)
			s.awaitComplete(waitCtx)
			cancel()
			err := s.checkComplete()
			switch {
			case err == nil || ctx.Err() != nil:
				<-ctx.Done()
				return nil
			case s.otherAgentServing.Load() && (s.apiErrors.Err() != nil || s.builder.Current().Complete || wait == time.Minute):
				a.api.RecordNodeWarning(s.nodeName, "AgentNotReady", "the new agent does not replace the running one: "+err.Error())
			case s.apiErrors.Err() != nil:
				a.api.RecordNodeWarning(s.nodeName, "AgentNotReady", "the agent is not ready: "+err.Error())
			default:
				continue
			}
			wait = time.Minute
		}
	})
}
