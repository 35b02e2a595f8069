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

// initialSyncState tracks whether the agent has read all the objects that its components need. Only then may it take
// over from another agent, send heartbeats and pass its probes.
//
// A completed sync stays complete. Otherwise an API server outage would make all agents fail their probes at once.
type initialSyncState struct {
	snapshotBuilder *source.Builder
	apiErrors       *kube.APIErrors
	components      Components
	nodeName        string
	startedAt       time.Time
	hasSavedState   bool // an earlier agent has saved this node's addresses to disk

	complete            atomic.Bool
	isOtherAgentServing atomic.Bool
}

// checkComplete returns nil if the initial sync is complete, or else an error that explains what is missing and why.
func (s *initialSyncState) checkComplete() error {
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

// describeMissing describes the first unmet requirement of the initial sync, or returns "" if there is none.
func (s *initialSyncState) describeMissing() string {
	snapshot := s.snapshotBuilder.Current()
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

// awaitComplete blocks until the initial sync is complete or ctx is done.
func (s *initialSyncState) awaitComplete(ctx context.Context) {
	changed, cancel := s.snapshotBuilder.Subscribe()
	defer cancel()
	for ctx.Err() == nil && s.checkComplete() != nil {
		select {
		case <-ctx.Done():
		case <-changed:
		case <-time.After(pollInterval): // also poll, because an RBAC fix may not change the snapshot
		}
	}
}

// watchInitialSync sets up a.initialSync, and records an AgentNotReady Event at most once a minute while the sync is
// stuck. If the API server is merely unreachable, the Event is recorded only when that blocks a rolling update.
func (a *agent) watchInitialSync() {
	s := &a.initialSync
	s.snapshotBuilder = a.snapshotBuilder
	s.apiErrors = &a.apiServers.Errors
	s.components = a.Components
	s.nodeName = a.NodeName
	s.startedAt = time.Now()
	s.hasSavedState = len(a.savedState.Addrs) > 0

	a.Run("state", func(ctx context.Context) error {
		for wait := nodeLookupTimeout; ; wait = min(2*wait, time.Minute) {
			waitCtx, cancel := context.WithTimeout(ctx, wait)
			s.awaitComplete(waitCtx)
			cancel()

			err := s.checkComplete()
			switch {
			case err == nil || ctx.Err() != nil: // nothing left to report; block, because returning would stop the agent
				<-ctx.Done()
				return nil
			case s.isOtherAgentServing.Load() && s.isStuck(wait):
				a.api.RecordNodeWarning(s.nodeName, "AgentNotReady", "the new agent does not replace the running one: "+err.Error())
			case s.apiErrors.Err() != nil: // the API server rejects requests
				a.api.RecordNodeWarning(s.nodeName, "AgentNotReady", "the agent is not ready: "+err.Error())
			default: // the sync is only slow, so check again with a longer wait
				continue
			}
			wait = time.Minute // an Event was just recorded, so wait a minute before the next one
		}
	})
}

// isStuck reports whether an incomplete sync is stuck rather than slow. It is stuck if the API server rejects requests,
// if Services and Nodes have synced but something else has not, or if the last wait took a full minute.
func (s *initialSyncState) isStuck(waited time.Duration) bool {
	return s.apiErrors.Err() != nil || s.snapshotBuilder.Current().Complete || waited == time.Minute
}
