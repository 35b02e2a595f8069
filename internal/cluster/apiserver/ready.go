package apiserver

import (
	"context"
	"fmt"
	"strings"
	"time"
)

// WaitReady waits until /readyz succeeds and the kubernetes and kube-dns Services exist. If ctx ends first, the error
// names what is missing.
func (s *Server) WaitReady(ctx context.Context) error {
	var lastPending []string
	for {
		pending := s.PendingChecks(ctx)
		if len(pending) == 0 {
			return nil
		}
		// Keep the last result from before ctx ended. Later results only report the cancellation.
		if ctx.Err() == nil || lastPending == nil {
			lastPending = pending
		}

		select {
		case <-time.After(10 * time.Millisecond):
		case <-s.done:
			return fmt.Errorf("the API ended before it was ready: %w", s.err)
		case <-ctx.Done():
			return fmt.Errorf("the API waits for %s: %w", strings.Join(lastPending, ", "), context.Cause(ctx))
		}
	}
}

// PendingChecks returns what the API still needs before it is ready: failed checks of /readyz, or the system's
// Services. It is empty once the API is ready.
func (s *Server) PendingChecks(ctx context.Context) []string {
	body, err := s.client.Discovery().RESTClient().Get().AbsPath("/readyz").Param("verbose", "").DoRaw(ctx)
	if err != nil {
		if failed := failedChecks(string(body)); len(failed) > 0 {
			return failed
		}
		return []string{fmt.Sprintf("its listeners (%v)", err)}
	}
	select {
	case <-s.systemServices.created:
		return nil
	default:
		return []string{"the Services kubernetes and kube-dns"}
	}
}

// failedChecks reads the lines "[-]name failed: ..." of /readyz?verbose.
func failedChecks(body string) []string {
	var names []string
	for line := range strings.Lines(body) {
		if name, ok := strings.CutPrefix(line, "[-]"); ok {
			name, _, _ = strings.Cut(name, " ")
			names = append(names, strings.TrimSpace(name))
		}
	}
	return names
}
