package statuswriter

import (
	"fmt"

	corev1 "k8s.io/api/core/v1"

	"minato/internal/apply/status"
	"minato/internal/model"
	"minato/internal/statuswriter/events"
)

// RecordBGPSession records the state of a BGP session as an Event on the object that configures the peer. It does not
// block.
func (r *EventRecorder) RecordBGPSession(peer model.ConfigObject, s status.BGPSession) {
	kind := corev1.EventTypeWarning
	reason := "BGPSessionDown"
	state := "is down: " + s.Reason
	switch {
	case s.Up && s.Reason == "":
		kind = corev1.EventTypeNormal
		reason = "BGPSessionUp"
		state = "is up"
	case s.Up:
		reason = "BGPSessionImpaired"
		state = "is up, but " + s.Reason
	}

	r.api.Events.Event(events.ObjectReference(peer), kind, reason,
		fmt.Sprintf("The session of node %s with %s %s", s.Node, s.Address, state))
}
