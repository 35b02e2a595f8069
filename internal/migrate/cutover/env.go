package cutover

import (
	"cmp"
	"fmt"
	"sync"

	"minato/internal/migrate/preflight"
)

// env holds the configuration and cluster state shared by all steps of a run.
type env struct {
	Config
	cluster *preflight.Cluster // read again before each component or Ingress class is migrated

	mu sync.Mutex // serializes writes to Progress
}

// sourceAndTarget returns the source and the target of the migration, according to its direction.
func (e *env) sourceAndTarget(old, minato provider) (from, to provider) {
	if e.Direction == Switch {
		return old, minato
	}
	return minato, old
}

// helperImage returns the image of the temporary pods, or "" if there is none.
func (e *env) helperImage() string {
	var installed string
	if agents := e.cluster.Agents(); len(agents) > 0 {
		installed = agents[0].Spec.Template.Spec.Containers[0].Image
	} else if d := e.cluster.MinatoDNS(); d != nil {
		installed = d.Spec.Template.Spec.Containers[0].Image
	}
	return cmp.Or(e.Image, installed, journal{e}.configMapData()[preflight.JournalImageKey])
}

// logf writes one line to Config.Progress. It is safe for concurrent use.
func (e *env) logf(format string, args ...any) {
	e.mu.Lock()
	defer e.mu.Unlock()
	fmt.Fprintf(e.Progress, format+"\n", args...)
}
