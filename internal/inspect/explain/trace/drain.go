package trace

import (
	"fmt"
	"time"

	"minato/internal/inspect/explain"
	"minato/internal/model"
	"minato/internal/text/plural"
)

// noteDraining describes the connections that a node still forwards, or has recently closed, to former backends of a
// Service.
func (t *trace) noteDraining(s *model.Service, node string, draining []model.DrainingBackend) {
	if s.DrainTimeout != nil {
		t.result.Notef("%s: minato ends a connection %s after its backend stops getting new ones", model.DrainAnnotation,
			s.DrainTimeout)
	}

	var lines []string
	for _, b := range draining {
		conns := fmt.Sprintf("%s to %s%s", plural.Count(b.Open+b.Closed, "connection"), b.Addr,
			model.PrefixIfNotEmpty(" of pod ", b.Pod))
		fate := "the annotation " + model.DrainAnnotation + " would end such connections"
		if b.Reason != "" {
			fate = fmt.Sprintf("this ends in %s %s", b.TimeLeft.Round(time.Second), b.Reason.Description())
		}

		if b.Closed > 0 {
			lines = append(lines, fmt.Sprintf("%s has recently ended %s %s", node, conns, b.Reason.Description()))
		} else {
			lines = append(lines, fmt.Sprintf("%s still forwards %s, which gets no new ones; %s", node, conns, fate))
		}
	}
	t.result.Notes = append(t.result.Notes, plural.Truncate(lines, explain.MaxLines)...)
}
