package registries

import (
	"encoding/pem"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/authn"
)

// The ends of containerd's messages. The kubelet's tests get them from the real containerd.
const (
	noTag      = "app:1: not found"
	noManifest = "content at http://127.0.0.1:1/v2/app/manifests/sha256:0a?ns=a.test not found: not found"
	noBlob     = "could not fetch content descriptor sha256:0b (application/octet-stream) from remote: not found"
)

func serve(t *testing.T, handler http.HandlerFunc) (address string) {
	server := httptest.NewServer(handler)
	t.Cleanup(server.Close)
	return server.Listener.Addr().String()
}

func TestDiagnoseAsksWithTheCAOfTheSettings(t *testing.T) {
	server := httptest.NewTLSServer(http.NotFoundHandler())
	defer server.Close()
	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
	hosts := fmt.Sprintf("server = %q", server.URL)
	f := folderOf(t, map[string]string{"ca.test_5000_/ca.crt": "\ufeff" + string(ca), "ca.test_5000_/hosts.toml": hosts,
		"_default/hosts.toml": hosts})
	if got := f.Diagnose(t.Context(), "ca.test:5000/app:1", authn.Basic{}, noTag); got != noTag {
		t.Errorf("with the CA: %s", got)
	}
	if got := f.Diagnose(t.Context(), "no-ca.test/app:1", authn.Basic{}, noTag); !strings.Contains(got, "x509") {
		t.Errorf("without the CA: %s", got)
	}
	f.SourceDir = ""
	if got := f.Diagnose(t.Context(), server.Listener.Addr().String()+"/app:1", authn.Basic{}, noTag); got != noTag {
		t.Errorf("on loopback, without settings: %s", got)
	}
}

func TestDiagnoseRepeatsTheRequestAtEachHost(t *testing.T) {
	echo := serve(t, func(w http.ResponseWriter, r *http.Request) {
		if _, password, _ := r.BasicAuth(); password != "right" {
			w.Header().Set("WWW-Authenticate", `Basic realm="a"`)
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		w.WriteHeader(http.StatusForbidden)
		fmt.Fprintf(w, `{"errors": [{"code": "DENIED", "message": "%s %s%s"}]}`, r.URL.Path, r.FormValue("ns"),
			r.Header.Get("X-Team"))
	})
	moved := serve(t, http.RedirectHandler("http://"+echo, http.StatusFound).ServeHTTP)
	f := folderOf(t, map[string]string{"moved.test/hosts.toml": `server = "http://` + moved + `"`,
		"docker.io/hosts.toml": fmt.Sprintf(`server = "http://%s/last"
[host."http://%[1]s/v2/hub"]
capabilities = ["pull"]
override_path = true
header.x-team = "+a"`, echo)})
	for _, c := range []struct{ image, password, message, want string }{
		{"app:1", "wrong", noTag, "resolve the image: HOST answers 401 Unauthorized"},
		{"moved.test/app:1", "right", noTag, "resolve the image: HOST answers 401 Unauthorized"},
		{"app:1", "right", noBlob, "download blob sha256:0b: " +
			"HOST answers 403 Forbidden: denied: /v2/hub/library/app/blobs/sha256:0b docker.io+a; " +
			"HOST answers 403 Forbidden: denied: /last/v2/library/app/blobs/sha256:0b docker.io"},
	} {
		got := f.Diagnose(t.Context(), c.image, authn.Basic{Username: "me", Password: c.password}, c.message)
		if want := strings.ReplaceAll(c.want, "HOST", echo); got != want {
			t.Errorf("%s: got\n%s\nwant\n%s", c.image, got, want)
		}
	}
}

func TestDiagnoseRarelyDownloadsAManifest(t *testing.T) {
	var pulls atomic.Int32
	image := serve(t, func(http.ResponseWriter, *http.Request) { pulls.Add(1) }) + "/app:1"
	f := folderOf(t, nil)
	for pauses := range int32(2) {
		for range 3 {
			got := f.Diagnose(t.Context(), image, authn.Basic{}, noManifest)
			if strings.Contains(got, "not found") || pulls.Load() != pauses+1 {
				t.Fatalf("%d pulls after %d pauses: %s", pulls.Load(), pauses, got)
			}
		}
		f.manifestDownloadedAt["sha256:0a"] = time.Now().Add(-2 * manifestCacheTTL)
	}
}

func TestDiagnoseShowsNoToken(t *testing.T) {
	page := serve(t, func(w http.ResponseWriter, _ *http.Request) { http.Error(w, "canary", http.StatusForbidden) })
	for _, target := range []string{"me:canary@" + page + "/canary", "127.0.0.1:0/canary", "%invalid"} {
		image := serve(t, http.RedirectHandler("http://"+target+"?token=canary", http.StatusFound).ServeHTTP) + "/app:1"
		got := folderOf(t, nil).Diagnose(t.Context(), image, authn.Basic{}, noBlob)
		if strings.Contains(got, "canary") || !strings.Contains(got, "127.0.0.1") {
			t.Errorf("%s: %s", target, got)
		}
	}
}

func TestDiagnoseSendsTheHeadersOfTheSettingsOnlyToTheHostAndItsTokenServer(t *testing.T) {
	storage := serve(t, func(w http.ResponseWriter, r *http.Request) {
		if got := r.Header.Get("X-Key") + r.Header.Get("Authorization") + r.Referer(); got != "" {
			t.Errorf("the target of a redirect gets %s", got)
		}
		if r.URL.Path != "/token" {
			w.Header().Set("WWW-Authenticate", `Bearer realm="http://`+r.Host+`/token"`)
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		w.WriteHeader(http.StatusGone)
	})
	server := serve(t, func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.Header.Get("X-Key") != "k":
			w.WriteHeader(http.StatusForbidden)
		case r.URL.Path == "/token":
			fmt.Fprint(w, `{"token": "t"}`)
		case r.Header.Get("Authorization") == "Bearer t" && strings.Contains(r.URL.Path, "twice"):
			http.Redirect(w, r, "http://"+storage, http.StatusFound)
		case r.Header.Get("Authorization") == "Bearer t":
			http.Redirect(w, r, "http://"+storage+"/token", http.StatusFound)
		case strings.Contains(r.URL.Path, "moved"):
			http.Redirect(w, r, "http://"+storage, http.StatusFound)
		default:
			realm := r.Host
			if strings.Contains(r.URL.Path, "elsewhere") { // the library refuses another private address
				realm = storage
			}
			w.Header().Set("WWW-Authenticate", `Bearer realm="http://`+realm+`/token"`)
			w.WriteHeader(http.StatusUnauthorized)
		}
	})
	f := folderOf(t, map[string]string{"a.test/hosts.toml": `server = "http://` + server + "\"\nheader.x-key = 'k'"})
	for image, want := range map[string]string{"a.test/app": storage + " answers 410", "a.test/twice": storage,
		"a.test/moved": storage + " answers 410", "a.test/elsewhere": server + " was not checked"} {
		if got := f.Diagnose(t.Context(), image, authn.Basic{}, noBlob); !strings.Contains(got, want) {
			t.Errorf("%s: got %s, want %s", image, got, want)
		}
	}
}
