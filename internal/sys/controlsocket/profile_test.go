package controlsocket

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

func TestAProfileIsServedOrSaysWhatIsMissing(t *testing.T) {
	const gzipMagic = "\x1f\x8b"
	for name, want := range map[string]string{"goroutine?debug=1": t.Name(), "heap?debug=1": "HeapAlloc",
		"heap": gzipMagic, "cpu": "there is no profile"} {
		w := httptest.NewRecorder()
		withProfiles(http.NewServeMux()).ServeHTTP(w, httptest.NewRequest("GET", "/profile/"+name, nil))
		if !strings.Contains(w.Body.String(), want) {
			t.Errorf("%s: no %q in %.200q", name, want, w.Body)
		}
	}
}
