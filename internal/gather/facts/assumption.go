package facts

import "minato/internal/model"

// Assumption is what a reader has taken for granted about an object of the Gateway API, because it cannot see the whole
// cluster, or does not know the object's controller.
type Assumption struct {
	Synthesized bool     // the object was not read, and stands for one that is likely to exist
	Unchecked   []string // worded for the user
}

// ListenerAssumptionKey returns the key of the assumptions about one listener.
func ListenerAssumptionKey(l model.ListenerRef) model.ObjectRef {
	l.Owner.Name += "/" + l.Name
	return l.Owner
}
