package control

import (
	"fmt"
	"strings"
	"time"

	"minato/internal/inspect/report"
	"minato/internal/model"
	"minato/internal/text/plural"
)

// buildSummary condenses the status into a few lines.
func (s clusterStatus) buildSummary(now time.Time) report.Summary {
	summary := report.Summary{
		Healthy:      s.isHealthy(now),
		Sessions:     s.Sessions,
		APIServerURL: s.apiURL(),
		Headline: fmt.Sprintf("%s, %s, revision %d", plural.Count(s.nodeCount, "node"), plural.Count(s.Services, "Service"),
			s.Revision),
	}

	for line := range strings.SplitSeq(s.nodeConditionsText, "\n") {
		if line != "" {
			summary.Problems.Add("", line)
		}
	}

	okCount := 0
	for _, c := range s.Components {
		fault := c.Fault(now)
		switch {
		case fault == "":
			okCount++
		case c.Error != "":
			summary.Problems.Add(c.Node, c.Component+": "+fault)
		// A stopped or paused node is already listed as a problem, so do not also list each of its components as lagging.
		case !c.Frozen || !strings.Contains(s.nodeConditionsText, "\n"+c.Node+": "):
			summary.Problems.Add(c.Node, c.Component+" is "+fault)
		}
		if c.Note != "" {
			summary.Warnings.Add(c.Node, c.Component+": "+c.Note)
		}
	}

	if unreported := s.countUnreportedNodes(); unreported > 0 {
		summary.Problems.Add("", "no report yet from "+plural.Count(unreported, "node"))
	}

	for _, p := range s.Problems {
		summary.Problems.Add(p.Node, p.Part+model.PrefixIfNotEmpty(": ", p.Error))
	}
	for _, p := range s.Warnings {
		summary.Warnings.Add(p.Node, p.Part+model.PrefixIfNotEmpty(": ", p.Error))
	}

	summary.Lines = []report.SummaryLine{{
		Label: "checked",
		Text:  report.FormatCount(okCount, len(s.Components), "component", "ok"),
	}}
	if p := s.Policies; p != nil {
		summary.Lines = append(summary.Lines, report.SummaryLine{Label: "policies", Text: p.String()})
	}
	return summary
}
