package facts

import "minato/internal/model"

// Assumption records what was assumed about a Gateway API object, because the cluster could be read only in part or the
// object's controller is unknown.
type Assumption struct {
	Synthesized bool     // the object was not read, but generated because it probably exists
	Unchecked   []string // messages for the user about what could not be checked
}

// ListenerAssumptionKey returns the key of the assumptions about one listener.
func ListenerAssumptionKey(l model.ListenerRef) model.ObjectRef {
	l.Owner.Name += "/" + l.Name
	return l.Owner
}
