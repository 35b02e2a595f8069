package controlsocket

import (
	"fmt"
	"net/http"
	"runtime"
	"runtime/pprof"
	"strconv"
)

// withProfiles adds routes for Go's profiles, such as /profile/heap; ?debug=1 selects text. They are not part of
// ReadOnlyMux, because each request triggers a garbage collection.
func withProfiles(mux *http.ServeMux) *http.ServeMux {
	mux.HandleFunc("GET /profile/{name}", func(w http.ResponseWriter, r *http.Request) {
		profile := pprof.Lookup(r.PathValue("name"))
		if profile == nil {
			writeError(w, fmt.Errorf("there is no profile %q; try heap or goroutine: %w", r.PathValue("name"), ErrNotFound))
			return
		}
		runtime.GC()                                         // the heap profile shows the state at the last collection
		debug, _ := strconv.Atoi(r.URL.Query().Get("debug")) // absent: 0
		_ = profile.WriteTo(w, debug)                        // an error means that the client has gone
	})
	return mux
}
