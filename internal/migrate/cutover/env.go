package cutover

import (
	"cmp"
	"fmt"
	"sync"

	"minato/internal/migrate/preflight"
)

// env is what all steps of a run work with.
type env struct {
	Config
	cluster *preflight.Cluster // as it was before the current component

	mu sync.Mutex // for Progress
}

// orderProviders returns the programs in the order of the move.
func (e *env) orderProviders(old, minato provider) (from, to provider) {
	if e.Direction == Switch {
		return old, minato
	}
	return minato, old
}

// helperImage returns the image of the temporary pods, or "" if there is none.
func (e *env) helperImage() string {
	installed := ""
	if agents := e.cluster.Agents(); len(agents) > 0 {
		installed = agents[0].Spec.Template.Spec.Containers[0].Image
	} else if d := e.cluster.MinatoDNS(); d != nil {
		installed = d.Spec.Template.Spec.Containers[0].Image
	}
	return cmp.Or(e.Image, installed, journal{e}.configMapData()[preflight.JournalImageKey])
}

func (e *env) logf(format string, args ...any) {
	e.mu.Lock()
	defer e.mu.Unlock()
	fmt.Fprintf(e.Progress, format+"\n", args...)
}
