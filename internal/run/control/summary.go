package control

import (
	"fmt"
	"strings"
	"time"

	"minato/internal/inspect/report"
	"minato/internal/model"
	"minato/internal/text/plural"
)

// summary is the state in a few lines, for a terminal.
func (s clusterStatus) summary(now time.Time) report.Summary {
	sum := report.Summary{
		Healthy:  s.isHealthy(now),
		Sessions: s.Sessions,
		API:      s.apiURL(),
		Headline: fmt.Sprintf("%s, %s, revision %d", plural.Count(s.nodeCount, "node"), plural.Count(s.Services, "Service"),
			s.Revision),
	}

	for line := range strings.SplitSeq(s.conditions, "\n") {
		if line != "" {
			sum.Problems.Add("", line)
		}
	}

	okCount := 0
	for _, c := range s.Components {
		switch fault := c.Fault(now); {
		case fault == "":
			okCount++
		case c.Error != "":
			sum.Problems.Add(c.Node, c.Component+": "+fault)
		case !c.Frozen || !strings.Contains(s.conditions, "\n"+c.Node+": "): // a condition says why a node is frozen
			sum.Problems.Add(c.Node, c.Component+" is "+fault)
		}
		if c.Note != "" {
			sum.Warnings.Add(c.Node, c.Component+": "+c.Note)
		}
	}

	if unreported := s.countUnreportedNodes(); unreported > 0 {
		sum.Problems.Add("", "no report yet from "+plural.Count(unreported, "node"))
	}

	for _, p := range s.Problems {
		sum.Problems.Add(p.Node, p.Part+model.PrefixIfNotEmpty(": ", p.Error))
	}

	for _, p := range s.Warnings {
		sum.Warnings.Add(p.Node, p.Part+model.PrefixIfNotEmpty(": ", p.Error))
	}

	sum.Lines = []report.SummaryLine{{
		Label: "checked",
		Text:  report.FormatCount(okCount, len(s.Components), "component", "ok"),
	}}
	if p := s.Policies; p != nil {
		sum.Lines = append(sum.Lines, report.SummaryLine{Label: "policies", Text: p.String()})
	}
	return sum
}
