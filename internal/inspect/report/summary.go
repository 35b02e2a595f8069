package report

import (
	"fmt"
	"io"
	"slices"

	"minato/internal/apply/status"
	"minato/internal/text/layout"
	"minato/internal/text/plural"
)

// Summary is the text of `minato status` without -v: what is wrong, and then a line for each healthy part.
type Summary struct {
	Healthy            bool
	Headline           string
	Problems, Warnings Remarks
	Lines              []SummaryLine
	Sessions           []status.BGPSession
	APIServerURL       string
	NotChecked         []string
}

// SummaryLine is a line of a Summary.
type SummaryLine struct{ Label, Text string }

// Remarks collects problems or warnings. If several pods or nodes report the same text, it is printed only once.
type Remarks struct {
	texts        []string
	placesByText map[string][]string
}

// Add records a remark about a place, such as a pod. The place may be empty.
func (r *Remarks) Add(place, text string) {
	if r.placesByText == nil {
		r.placesByText = map[string][]string{}
	}
	places, known := r.placesByText[text]
	if !known {
		r.texts = append(r.texts, text)
	}
	if place != "" {
		places = append(places, place)
	}
	r.placesByText[text] = places
}

func (r Remarks) addTo(l *layout.Lines, label string) {
	const maxLines, maxPlaces = 20, 3
	var lines []string
	for _, text := range r.texts {
		if places := r.placesByText[text]; len(places) > 0 {
			text = plural.List(places, maxPlaces) + ": " + text
		}
		lines = append(lines, text)
	}
	for _, line := range plural.Truncate(lines, maxLines) {
		l.Add(label, line)
	}
}

// Write prints the summary.
func (s Summary) Write(w io.Writer, to layout.Layout) error {
	l := layout.Lines{Layout: to}
	health := "unhealthy"
	if s.Healthy {
		health = "healthy"
	}

	l.Add(health, s.Headline)
	s.Problems.addTo(&l, "problem")
	s.Warnings.addTo(&l, "warning")
	for _, p := range s.Lines {
		l.Add(p.Label, p.Text)
	}

	if len(s.Sessions) > 0 {
		up := slices.DeleteFunc(slices.Clone(s.Sessions), func(s status.BGPSession) bool { return !s.Up })
		l.Add("bgp", FormatCount(len(up), len(s.Sessions), "session", "up"))
	}

	l.Add("api", s.APIServerURL)
	l.Add("not checked", s.NotChecked...)
	l.Add("more", "-v shows the full tables")
	return l.Flush(w)
}

// FormatCount returns a text such as "3 pods ok" or "2 of 3 pods ok".
func FormatCount(n, total int, noun, state string) string {
	if n == total {
		return plural.Count(total, noun) + " " + state
	}
	return fmt.Sprintf("%d of %s %s", n, plural.Count(total, noun), state)
}
