package proxy

import (
	"cmp"
	"context"
	"time"

	"minato/internal/model"
	"minato/internal/sys/wake"
)

// When Run ends, the Server closes its ports and waits for the requests in progress. How long it waits depends on
// whether new clients are served meanwhile:
//
//	                        requests            WebSockets and idle streams
//	a successor has begun   the request timeout one minute
//	in a pod                the request timeout Config.GracePeriod
//	otherwise               Config.GracePeriod  Config.GracePeriod
//
// A pod with host ports is the last case, because its successor cannot start on the node before it has ended. It waits
// for long requests earlier, in AwaitLongRequests, while its ports are still open.

// shortGracePeriod is how long requests and WebSockets may continue on a port that is no longer served. It is also the
// default for Config.GracePeriod.
const shortGracePeriod = 2 * time.Second

// DefaultRequestTimeout is the default of worker-shutdown-timeout in ingress-nginx.
const DefaultRequestTimeout = 240 * time.Second

// requestTimeout returns how long a shutdown waits for requests while new clients are served. That is the longest
// worker-shutdown-timeout of the taken-over classes, or else the default.
func (s *Server) requestTimeout() time.Duration {
	var longest time.Duration
	for _, class := range s.latestSnapshot.Load().TakenOverConfigs {
		longest = max(longest, class.ShutdownTimeout)
	}
	return cmp.Or(longest, DefaultRequestTimeout)
}

// shutdownTimeouts returns the grace period and linger time with which acceptors are stopped when Run ends.
func (s *Server) shutdownTimeouts() (grace, linger time.Duration) {
	switch {
	case s.cfg.Pod.hasHostPorts():
		return min(s.cfg.GracePeriod, s.requestTimeout()), defaultLingerTimeout
	case s.cfg.Pod != nil, s.cfg.HandoverSockets.HasSuccessor():
		return s.requestTimeout(), defaultLingerTimeout
	}
	return s.cfg.GracePeriod, 0
}

// drainTunnels waits until ctx is done, and then ends the tunnels that would hold up the shutdown. It returns when
// drained is closed.
func (s *Server) drainTunnels(ctx context.Context, drained <-chan struct{}) {
	<-ctx.Done()

	period := s.cfg.GracePeriod
	if s.cfg.HandoverSockets.HasSuccessor() {
		period = max(period, time.Minute)
	}
	s.tunnels.Drain(period, drained)
}

// hasHostPorts reports whether the pod has host ports. p may be nil.
func (p *PodConfig) hasHostPorts() bool {
	return p != nil && p.SourceRangesService != model.ServiceName{}
}

// AwaitLongRequests blocks while a pod with host ports has requests that would outlast its grace period, but at most
// for the request timeout. The Server serves as usual meanwhile. Without host ports, it returns at once.
func (s *Server) AwaitLongRequests(ctx context.Context) {
	running := s.chain.Running
	if running == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, s.requestTimeout())
	defer cancel()

	// Wait for the requests that are running now. If that takes long, further long ones may have begun in the meantime.
	for {
		start := time.Now()
		group := running.CloseGroup()
		for group.Load() > 0 {
			if wake.Sleep(ctx, 50*time.Millisecond) != nil {
				return
			}
		}
		if time.Since(start) <= s.cfg.GracePeriod {
			return
		}
	}
}
