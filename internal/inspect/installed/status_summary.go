package installed

import (
	"slices"
	"strings"

	"minato/internal/inspect/report"
	"minato/internal/model"
)

// buildSummary condenses the status to a few lines.
func (s Status) buildSummary() report.Summary {
	sum := report.Summary{
		Healthy:      s.Healthy,
		Headline:     s.headline(),
		Sessions:     s.Sessions,
		APIServerURL: s.APIServerURL,
		NotChecked:   s.NotChecked,
	}
	for _, text := range s.Problems {
		sum.Problems.Add("", text)
	}
	for _, text := range s.Warnings {
		sum.Warnings.Add("", text)
	}

	s.summarizePods(&sum)
	s.summarizeComponents(&sum)
	s.summarizeAddresses(&sum)
	return sum
}

func (s Status) summarizePods(sum *report.Summary) {
	healthy := 0
	for _, p := range s.Pods {
		place := p.Name + model.PrefixIfNotEmpty(" on ", p.Node)
		faults := p.faultLines()
		if p.Healthy {
			healthy++
		} else if len(faults) == 0 {
			faults = []string{p.State}
		}

		for _, text := range faults {
			sum.Problems.Add(place, text)
		}
		for _, text := range p.warningLines() {
			sum.Warnings.Add(place, text)
		}
	}

	sum.Lines = append(sum.Lines, report.SummaryLine{
		Label: "pods",
		Text:  report.FormatCount(healthy, len(s.Pods), "pod", "ok"),
	})
}

// summarizeComponents adds a line that lists the working components, naming any third-party software that serves them.
func (s Status) summarizeComponents(sum *report.Summary) {
	isThirdParty := func(program string) bool { return !strings.HasPrefix(program, "minato") }
	var served []string
	for _, component := range s.Components {
		switch {
		case len(component.Outages) > 0 || len(component.ServedBy) == 0:
		case slices.ContainsFunc(component.ServedBy, isThirdParty):
			served = append(served, component.Name+" (by "+strings.Join(component.ServedBy, " and ")+")")
		default:
			served = append(served, component.Name)
		}
	}

	if len(served) > 0 {
		sum.Lines = append(sum.Lines, report.SummaryLine{Label: "served", Text: strings.Join(served, ", ")})
	}
}

func (s Status) summarizeAddresses(sum *report.Summary) {
	if len(s.Addresses) == 0 {
		return
	}

	announced := 0
	for _, a := range s.Addresses {
		if a.Announced || (a.BGP != nil && a.BGP.Advertised) {
			announced++
		}
	}

	sum.Lines = append(sum.Lines, report.SummaryLine{
		Label: "addresses",
		Text:  report.FormatCount(announced, len(s.Addresses), "LoadBalancer IP", "announced"),
	})
}
