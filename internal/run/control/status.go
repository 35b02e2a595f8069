package control

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"reflect"
	"slices"
	"text/tabwriter"
	"time"

	"minato/internal/apply/status"
	"minato/internal/inspect/report"
	"minato/internal/model/netpol"
	"minato/internal/sys/controlsocket"
	"minato/internal/text/plural"
)

// statusWatchInterval is how often `minato status --watch` checks for changes.
const statusWatchInterval = time.Second

// clusterStatus is the output of `minato status`.
type clusterStatus struct {
	Revision   uint64                   `json:"revision"`
	Services   int                      `json:"services"`
	Healthy    bool                     `json:"healthy"`
	Components []report.ComponentStatus `json:"components"`
	Problems   []report.ComponentError  `json:"problems,omitempty"`
	Warnings   []report.ComponentError  `json:"warnings,omitempty"` // do not affect Healthy
	Sessions   []status.BGPSession      `json:"sessions,omitempty"`
	Policies   *policyState             `json:"networkPolicies,omitempty"`

	nodeCount          int
	apiPort            uint16
	nodeConditionsText string // one line per stopped, paused or partitioned node
}

// policyState summarizes the cluster's NetworkPolicies. It is omitted if there are none.
type policyState struct {
	Count int         `json:"count"`
	Mode  netpol.Mode `json:"mode"`
}

func (p policyState) String() string {
	if p.Mode == netpol.Enforce {
		return fmt.Sprintf("%d enforced", p.Count)
	}
	return fmt.Sprintf("%d not enforced (--network-policy %s)", p.Count, p.Mode)
}

// currentStatus collects the current state of every component.
func (c control) currentStatus(now time.Time) clusterStatus {
	snapshot := c.Source.Current()
	s := clusterStatus{
		Revision:           snapshot.Revision,
		Services:           snapshot.ServiceCount(),
		nodeCount:          len(c.Fleet.Nodes),
		apiPort:            c.Settings.APIPort,
		nodeConditionsText: c.Fleet.DescribeConditions(),
		Components:         report.ComponentStatuses(c.Board, snapshot),
	}

	for i, e := range s.Components {
		s.Components[i].Frozen = e.Node != "" && c.Fleet.IsFrozen(e.Node)
	}

	for _, n := range c.Fleet.Nodes {
		s.Problems = append(s.Problems, n.Services.Problems()...)
	}

	problems, warnings := report.Findings(c.Board, snapshot)
	s.Problems = append(s.Problems, problems...)
	s.Warnings = warnings
	if n := c.Policies.PolicyCount(); n > 0 {
		s.Policies = &policyState{Count: n, Mode: c.Settings.NetworkPolicyMode}
	}

	s.setBGPSessions(c.Board.BGPSessions())
	s.Healthy = s.isHealthy(now)
	return s
}

func (s *clusterStatus) setBGPSessions(sessions []status.BGPSession) {
	s.Sessions = sessions
	for _, text := range report.SessionWarnings(sessions) {
		s.Warnings = append(s.Warnings, report.ComponentError{Part: "bgp", Error: text})
	}
}

// isHealthy reports whether all nodes are running and have reported, and no component has a fault or a problem.
func (s clusterStatus) isHealthy(now time.Time) bool {
	faulty := slices.ContainsFunc(s.Components, func(c report.ComponentStatus) bool { return c.Fault(now) != "" })
	return !faulty && s.countUnreportedNodes() <= 0 && len(s.Problems) == 0 && s.nodeConditionsText == ""
}

// countUnreportedNodes counts the nodes on which no component has reported its status yet.
func (s clusterStatus) countUnreportedNodes() int {
	reporting := map[string]bool{}
	for _, c := range s.Components {
		if c.Node != "" {
			reporting[c.Node] = true
		}
	}
	return s.nodeCount - len(reporting)
}

func (s clusterStatus) apiURL() string { return fmt.Sprintf("https://127.0.0.1:%d", s.apiPort) }

func (s clusterStatus) writeText(w io.Writer, now time.Time) error {
	fmt.Fprintf(w, "revision %d, %s, %s; API %s\n\n", s.Revision,
		plural.Count(s.Services, "Service"), plural.Count(s.nodeCount, "node"), s.apiURL())

	t := tabwriter.NewWriter(w, 0, 0, 3, ' ', 0)
	fmt.Fprintln(t, "NODE\tCOMPONENT\tAPPLIED\tLAG\tSINCE\tSTATE")
	for _, c := range s.Components {
		lag := "0"
		state := cmp.Or(c.Fault(now), "ok")
		if c.RevisionsBehind > 0 {
			lag = fmt.Sprintf("%d (%s)", c.RevisionsBehind, c.Lag(now).Round(time.Second))
		}
		if state == "ok" && c.Note != "" {
			state = "ok; " + c.Note
		}
		fmt.Fprintf(t, "%s\t%s\t%d\t%s\t%s\t%s\n", c.Node, c.Component, c.AppliedRevision, lag,
			now.Sub(c.Since).Round(time.Second), state)
	}

	for _, p := range s.Problems {
		fmt.Fprintf(t, "%s\t%s\t\t\t\t%s\n", p.Node, p.Part, p.Error)
	}

	for _, p := range s.Warnings {
		fmt.Fprintf(t, "%s\t%s\t\t\t\twarning: %s\n", p.Node, p.Part, p.Error)
	}

	if p := s.Policies; p != nil {
		fmt.Fprintf(t, "\tnetwork policies\t\t\t\t%s\n", p)
	}
	if err := t.Flush(); err != nil {
		return err
	}
	if err := report.WriteSessions(w, s.Sessions); err != nil {
		return err
	}

	_, err := io.WriteString(w, s.nodeConditionsText)
	return err
}

// handleStatus prints the cluster status, and returns exit code 1 if it is unhealthy. With --watch, it instead prints
// every change until ctx is done.
func (c control) handleStatus(ctx context.Context, q controlsocket.Query, w io.Writer) (exit int, err error) {
	now := time.Now()
	last := c.currentStatus(now)
	err = last.writeOutput(w, q, now)
	if err != nil || !q.Watch {
		if !last.Healthy {
			exit = 1
		}
		return exit, err
	}

	tick := time.NewTicker(statusWatchInterval)
	defer tick.Stop()

	for {
		select {
		case <-ctx.Done():
			return 0, nil
		case now = <-tick.C:
		}

		s := c.currentStatus(now)
		if reflect.DeepEqual(s, last) {
			continue
		}
		if _, err := io.WriteString(w, "\n"); err != nil {
			return 0, err
		}
		if err := s.writeOutput(w, q, now); err != nil {
			return 0, err
		}
		last = s
	}
}

func (s clusterStatus) writeOutput(w io.Writer, q controlsocket.Query, now time.Time) error {
	if q.Output != controlsocket.OutputText {
		return controlsocket.Encode(w, q.Output, s)
	}
	if q.Verbose {
		return s.writeText(w, now)
	}
	return s.buildSummary(now).Write(w, requestedLayout(q))
}
