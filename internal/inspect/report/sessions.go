package report

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"minato/internal/apply/status"
	"minato/internal/inspect/explain"
	"minato/internal/text/plural"
)

// maxListedSessions limits the table of BGP sessions. If there are more, it shows only those with a problem.
const maxListedSessions = 50

// sessionProblem describes why a session is down or degraded. It returns "" for a healthy session.
func sessionProblem(s status.BGPSession) string {
	switch {
	case !s.Up:
		return strings.TrimSuffix("down: "+s.Reason, ": ")
	case s.Reason != "":
		return "up, but " + s.Reason
	case s.BFD == "down":
		return "up, but BFD is down"
	}
	return ""
}

// WriteSessions prints an empty line and a table of BGP sessions. It prints nothing if there is no session.
func WriteSessions(w io.Writer, sessions []status.BGPSession) error {
	if len(sessions) == 0 {
		return nil
	}

	listed := sessions
	if len(sessions) > maxListedSessions {
		listed = slices.DeleteFunc(slices.Clone(sessions), func(s status.BGPSession) bool { return sessionProblem(s) == "" })
	}

	t := tabwriter.NewWriter(w, 0, 0, 3, ' ', 0)
	fmt.Fprintln(t)
	if len(listed) > 0 {
		fmt.Fprintln(t, "NODE\tBGP PEER\tADDRESS\tROUTES\tBFD\tSINCE\tSTATE")
	}

	for _, s := range listed {
		since, state := "-", "up"
		if !s.Since.IsZero() { // print a time, not an age, so that `status --watch` sees no constant change
			since = s.Since.UTC().Format(time.RFC3339)
		}
		if problem := sessionProblem(s); problem != "" {
			state = "warning: " + strings.Join(strings.Fields(problem), " ")
		}
		fmt.Fprintf(t, "%s\t%s\t%s\t%d\t%s\t%s\t%s\n", s.Node, s.Peer, s.Address, s.Routes, cmp.Or(s.BFD, "-"),
			since, state)
	}

	if err := t.Flush(); err != nil || len(listed) == len(sessions) {
		return err
	}

	_, err := fmt.Fprintf(w, "%d of %d BGP sessions are up without a warning; -o json lists all\n",
		len(sessions)-len(listed),
		len(sessions))
	return err
}

// SessionWarnings returns one warning for each peer that has a session with a problem. These are only warnings, because
// the cause is often the router, and restarting minato would not help.
func SessionWarnings(sessions []status.BGPSession) (warnings []string) {
	byPeer := map[string][]status.BGPSession{}
	total := map[string]int{}
	for _, s := range sessions {
		total[s.Peer]++
		if sessionProblem(s) != "" {
			byPeer[s.Peer] = append(byPeer[s.Peer], s)
		}
	}

	for _, peer := range slices.Sorted(maps.Keys(byPeer)) {
		bad := byPeer[peer]
		// Describe a session that is down if there is one, and else the first degraded one.
		firstDown := slices.IndexFunc(bad, func(s status.BGPSession) bool { return !s.Up })
		worst := bad[max(0, firstDown)]
		text := fmt.Sprintf("the BGP session of %s with peer %s is %s", worst.Node, peer, sessionProblem(worst))
		if len(bad) > 1 {
			text += fmt.Sprintf(" (%d of %s with this peer have a problem)", len(bad), plural.Count(total[peer], "session"))
		}
		warnings = append(warnings, text)
	}
	return warnings
}

// ToExplainSessions converts BGP sessions to the type that package explain uses.
func ToExplainSessions(sessions []status.BGPSession) (converted []explain.Session) {
	for _, s := range sessions {
		state := explain.SessionDown
		if s.Up {
			state = explain.SessionUp
		}
		converted = append(converted, explain.Session{Node: s.Node, Peer: s.Peer, State: state, Reason: s.Reason})
	}
	return converted
}
