package controlsocket

import (
	"net/http"
	"net/http/httptest"
	"runtime"
	"strings"
	"testing"

	"minato/internal/sys/heap"
)

func TestAProfileIsServedOrSaysWhatIsMissing(t *testing.T) {
	defer func(rate int) { runtime.MemProfileRate = rate }(runtime.MemProfileRate)
	t.Setenv("GODEBUG", "")
	heap.StopSampling()
	for name, want := range map[string]string{"goroutine?debug=1": t.Name(), "heap?debug=1": "HeapAlloc",
		"heap": "GODEBUG=memprofilerate", "cpu": "there is no profile"} {
		w := httptest.NewRecorder()
		withProfiles(http.NewServeMux()).ServeHTTP(w, httptest.NewRequest("GET", "/profile/"+name, nil))
		if !strings.Contains(w.Body.String(), want) {
			t.Errorf("%s: no %q in %.200q", name, want, w.Body)
		}
	}
}
