package verify

import (
	"context"
	"encoding/json"
	"fmt"
	"math"
	"net"
	"time"

	"minato/internal/inspect/podexec"
	"minato/internal/inspect/verify/probe"
)

const execTimeout = 30 * time.Second

// runProbes runs probes in the named pod, or from outside the cluster if pod is empty.
func (s *Session) runProbes(ctx context.Context, pod string, q probe.Request) ([]probe.Observation, error) {
	s.restoreFakeAddresses(ctx)
	if pod != "" {
		r, err := s.execProbeClient(ctx, pod, q)
		return r.Observations, err
	}

	dial := s.cfg.DialExternal
	if dial == nil {
		dial = new(net.Dialer).DialContext
	}
	return probe.Observe(ctx, dial, q.Probes, q.Timeout), nil
}

func (s *Session) execProbeClient(ctx context.Context, pod string, q probe.Request) (r probe.Response, err error) {
	ctx, cancel := context.WithTimeout(ctx, execTimeout)
	defer cancel()

	in, err := json.Marshal(q)
	if err != nil {
		return r, err
	}

	out, err := podexec.Command{
		API:       s.api,
		REST:      s.cfg.REST,
		Namespace: s.layout.namespace,
		Pod:       pod,
		Container: "probe",
		Argv:      []string{agentBinary, "--probe-client"},
	}.Output(ctx, in, math.MaxInt)
	if err == nil {
		err = json.Unmarshal([]byte(out), &r)
	}
	if err == nil && len(r.Observations) != len(q.Probes) {
		err = fmt.Errorf("got %d results for %d probes", len(r.Observations), len(q.Probes))
	}

	if err != nil {
		return r, fmt.Errorf("exec in the pod %s: %w", pod, err)
	}
	return r, nil
}
