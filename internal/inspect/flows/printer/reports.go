package printer

import (
	"fmt"
	"net/netip"
	"slices"

	"minato/internal/inspect/flows"
	"minato/internal/model"
	"minato/internal/model/observed"
	"minato/internal/text/layout"
)

// EventUnwatched is the event type which says whose requests and failed names are missing from the list.
const EventUnwatched = "unwatched"

// WantsReports reports whether the output includes HTTP requests and failed names.
func (w *Writer) WantsReports() bool { return w.summary != nil || w.terminal.L7 }

// WriteReports adds the HTTP requests and failed names. Call it before End, and only if WantsReports. The arguments are
// those of flows.ListL7Counts.
func (w *Writer) WriteReports(reports observed.Reports, only model.ServiceName, workloads map[netip.Addr]string) error {
	counts := slices.DeleteFunc(flows.ListL7Counts(reports.Reports, only, workloads), func(c flows.L7Count) bool {
		return !c.Observation().InvolvesNamespace(w.terminal.Namespace)
	})

	unwatched := slices.Clone(reports.Unwatched)
	for _, r := range reports.Reports {
		if r.IsIncomplete {
			unwatched = append(unwatched, r.Reporter+": some requests or names were left out to stay within a limit")
		}
	}

	if w.table != nil {
		w.l7Counts, w.unwatched = counts, unwatched // End prints them
		return nil
	}

	for _, c := range counts {
		if err := w.writeObject(c); err != nil {
			return err
		}
	}
	for _, reason := range unwatched {
		if err := w.writeObject(map[string]string{"event": EventUnwatched, "reason": reason}); err != nil {
			return err
		}
	}
	return nil
}

// addL7Counts adds the counts of WriteReports to a summary.
func (w *Writer) addL7Counts(summary *flows.Summary) {
	for _, c := range w.l7Counts {
		summary.Add(c.Observation())
	}
}

// printL7Table prints the requests and failed names below a list of single connections.
func (w *Writer) printL7Table() error {
	if len(w.l7Counts) == 0 {
		_, err := fmt.Fprintln(w.w, "\n"+layout.Wrap("", "no recent HTTP request or failed name", w.terminal.Width))
		return err
	}

	var summary flows.Summary
	w.addL7Counts(&summary)
	if _, err := fmt.Fprintln(w.w); err != nil {
		return err
	}
	return summary.Print(w.w, w.terminal.Width)
}

func (w *Writer) printUnwatched() error {
	for _, text := range w.unwatched {
		if _, err := fmt.Fprintln(w.w, layout.Wrap("not watched: ", text, w.terminal.Width)); err != nil {
			return err
		}
	}
	return nil
}
