package helm

import (
	"bytes"
	"compress/gzip"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/registry"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/static"
)

// mockRepository serves versions of the chart web in both ways. The content of each is its version.
func mockRepository(t *testing.T) (host string) {
	mux := http.NewServeMux()
	server := httptest.NewServer(mux)
	t.Cleanup(server.Close)
	host = server.Listener.Addr().String()
	mux.Handle("/v2/", registry.New(registry.Logger(log.New(io.Discard, "", 0))))
	mux.Handle("/moved/", http.RedirectHandler("http://"+strings.Replace(host, "127.0.0.1", "localhost", 1),
		http.StatusFound))
	mux.HandleFunc("/dense/", func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, "a: [", strings.Repeat("a,", maxIndexNodes), "]")
	})
	index := strings.Repeat("twice: 1\n", 2) + "entries:\n  web:\n"
	for _, version := range []string{"1.2.0", "1.10.0+a", "2.0.0-rc1"} {
		index += fmt.Sprintf("  - {version: %s, urls: [%[1]s]}\n", version)
		artifact, _ := mutate.AppendLayers(empty.Image,
			static.NewLayer([]byte(gzipMagic+version), "application/vnd.cncf.helm.chart.content.v1.tar+gzip"))
		tag, _ := name.NewTag(host + "/charts/web:" + strings.ReplaceAll(version, "+", "_"))
		if err := remote.Write(tag, artifact); err != nil {
			t.Fatal(err)
		}
	}
	mux.HandleFunc("/charts/index.yaml", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, index) })
	mux.HandleFunc("/charts/{v}", func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, gzipMagic, r.PathValue("v"))
	})
	mux.HandleFunc("/{file}", func(w http.ResponseWriter, r *http.Request) {
		http.Redirect(w, r, "/charts"+r.URL.Path, http.StatusFound)
	})
	return host
}

func TestDownloads(t *testing.T) {
	host, cache := mockRepository(t), t.TempDir()
	expect := func(hosts, repository, version, want string) {
		t.Helper()
		var got strings.Builder
		s := &store{client: newClient(t.Context(), strings.Fields(hosts)), dir: cache, progress: log.New(&got, "", 0)}
		file, err := s.ensureArchive(Chart{Repository: repository, Name: "web", Version: version, PlainHTTP: true})
		content, _ := os.ReadFile(file)
		if fmt.Fprint(&got, string(content), err); !strings.Contains("^"+got.String(), want) {
			t.Errorf("%s %q from %q: got %q, want %q", repository, version, hosts, &got, want)
		}
	}
	for _, scheme := range []string{"http://", "oci://"} {
		at := scheme + host + "/charts"
		expect("", at, "1.2.0", "^--helm-download fetches it")
		expect("other.invalid", at, "1.2.0", "does not name the host 127.0.0.1")
		expect(AnyHost, at, "1.2.0", "no public address")
		expect(AnyHost, strings.Replace(at, "127.0.0.1", "localhost", 1), "1.2.0", "no public address")
		expect("127.0.0.1", at, "1.2.0", "^downloading web 1.2.0 from "+host+"\n"+gzipMagic+"1.2.0")
		expect("127.0.0.1", at, "1.2.0", "^"+gzipMagic+"1.2.0")
		expect("", at, "1.2.0", "^"+gzipMagic+"1.2.0")
		expect(host, at, "", gzipMagic+"1.10.0+a")
		expect("127.*", at, "~1.2", gzipMagic+"1.2.0")
		expect(host, at, "3.x", "no such chart or version")
	}
	expect(host, "http://"+host+"/moved", "", "does not name the host localhost")
	expect("*.test", "http://[::1%25a.test]:1", "", "has a zone")
	expect(host, "http://"+host+"/dense", "", "too many entries")
	expect(host, "http://"+host, "1.2.0", gzipMagic+"1.2.0")
	expect(host, "file:///charts", "", "is no URL")
}

// downloadLinked downloads a chart from a repository whose index has a link, in which PORT is the repository's port.
func downloadLinked(t *testing.T, repository, link string, archive http.HandlerFunc) string {
	t.Helper()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/charts/index.yaml" {
			archive(w, r)
			return
		}
		_, port, _ := strings.Cut(r.Host, ":")
		w.Header().Set("Content-Encoding", "gzip")
		w.Write(compress("entries: {web: [{version: 1.0.0, urls: ['" + strings.ReplaceAll(link, "PORT", port) + "']}]}"))
	}))
	defer server.Close()
	s := &store{client: newClient(t.Context(), []string{"127.0.0.1", "localhost"}), dir: t.TempDir(),
		progress: log.New(io.Discard, "", 0)}
	file, err := s.ensureArchive(Chart{Repository: server.URL + repository, Name: "web"})
	if err != nil {
		t.Fatal(err)
	}
	content, _ := os.ReadFile(file)
	return string(content)
}

func compress(text string) []byte {
	var packed bytes.Buffer
	w := gzip.NewWriter(&packed)
	w.Write([]byte(text))
	w.Close()
	return packed.Bytes()
}

func TestAnArchiveWithAContentEncodingStaysCompressed(t *testing.T) {
	archive := compress("tar")
	for _, link := range []string{"/web.tgz", "/moved", "/twice"} {
		got := downloadLinked(t, "/charts", link, func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/moved" {
				http.Redirect(w, r, "/web.tgz", http.StatusFound)
				return
			}
			w.Header().Set("Content-Encoding", "gzip")
			if r.URL.Path == "/twice" {
				w.Write(compress(string(archive)))
				return
			}
			w.Write(archive)
		})
		if got != string(archive) {
			t.Errorf("%s: got %q", link, got)
		}
	}
}

func TestARelativeLinkGetsTheQueryOfTheRepository(t *testing.T) {
	for _, c := range []struct{ repository, link, want string }{
		{"/charts?sig=a%2B", "web.tgz", "/charts/web.tgz?sig=a%2B"},
		{"/charts/?sig=a/", "../web.tgz", "/web.tgz?sig=a/"},
		{"/charts?sig=a", "/web.tgz?own", "/web.tgz?sig=a"},
		{"/charts", "web.tgz?own", "/charts/web.tgz?own"},
		{"/charts?sig=a", "http://127.0.0.1:PORT/web.tgz?own", "/web.tgz?own"},
		{"/charts?sig=a", "//localhost:PORT/web.tgz", "/web.tgz"},
	} {
		got := downloadLinked(t, c.repository, c.link, func(w http.ResponseWriter, r *http.Request) {
			fmt.Fprint(w, gzipMagic, r.RequestURI)
		})
		if got != gzipMagic+c.want {
			t.Errorf("%s in %s: got %q, want %q", c.link, c.repository, got, c.want)
		}
	}
}

func TestARedirectShowsNoToken(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if to := r.FormValue("to"); to != "" {
			w.Header().Set("Location", to)
			w.WriteHeader(http.StatusFound)
		}
		fmt.Fprint(w, "from [", r.Referer(), "]")
	}))
	defer server.Close()
	for to, want := range map[string]string{"/b": "from []", "/%zz?canary": "status 302"} {
		u, _ := url.Parse(server.URL + "/?canary&to=" + url.QueryEscape(to))
		content, err := newClient(t.Context(), []string{"127.0.0.1"}).get(u, nil)
		if got := fmt.Sprint(string(content), err); !strings.Contains(got, want) || strings.Contains(got, "canary") {
			t.Errorf("%s: got %s, want %s", to, got, want)
		}
	}
}
