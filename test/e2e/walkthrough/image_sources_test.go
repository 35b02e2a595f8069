//go:build linux

package walkthrough

import (
	"encoding/pem"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/registry"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"minato/test/kit/poll"
	"minato/test/kit/testenv"
	"minato/test/kit/world"
)

func TestImagesComeFromFoldersAndMirrorsAndAreRemoved(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	w := world.Start(t, world.Config{Up: []string{"--nodes", "1"}})
	base, err := tarball.ImageFromPath(busybox(t), nil)
	if err != nil {
		t.Fatal(err)
	}
	s := imageSources{w, base}
	t.Run("formats", s.formats)
	t.Run("remove", s.remove)
	t.Run("registry hosts", s.registryHosts)
	t.Run("delete --keep-images", s.keep)
}

type imageSources struct {
	*world.World
	base v1.Image
}

// expect runs a line of shell, and checks its exit code and output.
func (s imageSources) expect(t *testing.T, line string, code int, wants ...string) {
	t.Helper()
	const noEngine = "export DOCKER_HOST=unix://$PWD/none CONTAINER_HOST=unix://$PWD/none && " // not the machine's own
	r := s.Shell(t.TempDir(), noEngine+line)
	if r.Code() != code || slices.ContainsFunc(wants, func(w string) bool { return !strings.Contains(r.Output(), w) }) {
		t.Fatalf("%s: exit code %d, want %d and %q:\n%s", line, r.Code(), code, wants, r.Output())
	}
}

// runs starts a pod, and checks the version that it logs.
func (s imageSources) runs(t *testing.T, pod, image, version string, flags ...string) {
	t.Helper()
	s.Kubectl(t, append([]string{"run", pod, "--image=" + image, "--image-pull-policy=Always",
		`--overrides={"spec":{"terminationGracePeriodSeconds":0}}`}, flags...)...)
	poll.OKWithin(t, podTime, func() error {
		if r := s.Verb("kubectl", "logs", pod); r.Stdout != "version "+version+"\n" {
			return fmt.Errorf("%s logs %q:\n%s", pod, r.Output(), s.Kubectl(t, "get", "events"))
		}
		return nil
	})
}

// fails starts a pod, and waits for an Event with a text.
func (s imageSources) fails(t *testing.T, pod, image, text string) {
	t.Helper()
	s.Kubectl(t, "run", pod, "--image="+image)
	poll.OKWithin(t, podTime, func() error {
		if out := s.Kubectl(t, "get", "events", "--field-selector=involvedObject.name="+pod); !strings.Contains(out, text) {
			return fmt.Errorf("no Event says %q:\n%s", text, out)
		}
		return nil
	})
}

func (s imageSources) formats(t *testing.T) {
	archive := ociArchive(t, map[string]v1.Image{"folder:1": versionOf(t, s.base, "folder")})
	s.expect(t, "mkdir layout && tar -xf "+archive+" -C layout && minato image load layout", 0, "library/folder:1")
	s.expect(t, "xz -0 <"+archive+" | minato image load -", 0, "library/folder:1")
	s.expect(t, "minato image load ./", 1, "not an OCI layout")
	s.runs(t, "folder", "folder:1", "folder")
}

func (s imageSources) remove(t *testing.T) {
	image := versionOf(t, s.base, "old")
	s.expect(t, "minato image load "+dockerSave(t, map[string]v1.Image{"old:1": image, "old:latest": image}), 0)
	s.runs(t, "old", "old:1", "old")
	s.expect(t, "minato image remove unknown old", 1, "no image docker.io/library/unknown:latest",
		"removed docker.io/library/old:latest")
	s.expect(t, "minato image remove old:1", 1, "used by pod default/old")
	s.expect(t, "minato image remove --force minato.local/pause:1", 1, "pause image")
	s.expect(t, "minato image remove --force old:1", 0, "removed docker.io/library/old:1")
	s.expect(t, "minato image remove old:1", 1, "no image")
	s.expect(t, "kubectl exec old -- echo alive", 0, "alive")
	s.expect(t, "minato image remove --force folder:1 && kubectl delete pod old folder", 0)
	poll.OKWithin(t, podTime, func() error { // only the pause image is left, in the store and unpacked
		r := s.Shell(s.StateDir, "find images containerd/root -type f -size +500k ! -name '*.db'")
		if r.Err != nil || r.Stdout != "" {
			return fmt.Errorf("the space is not free: %v\n%s", r.Err, r.Output())
		}
		return nil
	})
}

// mockRegistry is a registry on the host's loopback that records the requests after its images were pushed.
type mockRegistry struct {
	*httptest.Server
	mu       sync.Mutex
	requests []string // the path and the header Authorization
}

func (m *mockRegistry) seen() string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return strings.Join(m.requests, "\n")
}

// serve starts a registry with images that log version.
func (s imageSources) serve(t *testing.T, addr string, start func(*httptest.Server), version string,
	refs ...string) *mockRegistry {
	t.Helper()
	store := registry.New(registry.Logger(log.New(io.Discard, "", 0)))
	pushes := httptest.NewServer(store)
	defer pushes.Close()
	for _, ref := range refs {
		tag, err := name.NewTag(pushes.Listener.Addr().String() + "/" + ref)
		if err != nil {
			t.Fatal(err)
		}
		if err := remote.Write(tag, versionOf(t, s.base, version)); err != nil {
			t.Fatal(err)
		}
	}
	l, err := s.Host.Listen(t.Context(), "tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	m := &mockRegistry{}
	m.Server = &httptest.Server{Listener: l, Config: &http.Server{Handler: http.HandlerFunc(
		func(w http.ResponseWriter, r *http.Request) {
			m.mu.Lock()
			m.requests = append(m.requests, r.URL.Path+" "+r.Header.Get("Authorization")+r.Header.Get("X-Team"))
			m.mu.Unlock()
			store.ServeHTTP(w, r)
		})}}
	start(m.Server)
	t.Cleanup(m.Close)
	return m
}

func (s imageSources) registryHosts(t *testing.T) {
	plain, secure := (*httptest.Server).Start, (*httptest.Server).StartTLS
	first := s.serve(t, "127.0.0.1:5009", secure, "first", "app:both")
	second := s.serve(t, "[::1]:5001", plain, "second", "app:both", "app:second", "app:loaded")
	origin := s.serve(t, "127.0.0.1:5002", plain, "origin", "app:origin")
	ca := string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: first.Certificate().Raw}))
	dir := t.TempDir()
	write := func(name, text string) {
		file := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("mirrored.test/hosts.toml", "[host")
	s.expect(t, "minato up --detach --replace --registry-hosts "+dir, 2, "mirrored.test/hosts.toml")
	write("mirrored.test/ca.pem", ca)
	write("mirrored.test/hosts.toml", fmt.Sprintf("server = %q\n[host.%q]\nca = 'ca.pem'\n[host.%q.header]\nx-team = 'a'",
		origin.URL, first.URL, second.URL))
	write("127.0.0.1:5002/hosts.toml", fmt.Sprintf("server = %q", second.URL))
	write("_default/hosts.toml", fmt.Sprintf("[host.%q]\nca = '../mirrored.test/ca.pem'\nheader.x-team = 'b'", first.URL))
	s.expect(t, "minato up --detach --replace --registry-hosts "+dir, 0)

	s.fails(t, "missing", "127.0.0.1:5002/app:missing", "not found")
	if seen := origin.seen(); seen != "" {
		t.Errorf("the registry was asked although its settings replace it:\n%s", seen)
	}
	s.expect(t, "minato image load "+
		dockerSave(t, map[string]v1.Image{"mirrored.test/app:loaded": versionOf(t, s.base, "loaded")}), 0)
	for tag, version := range map[string]string{"both": "first", "second": "second", "origin": "origin",
		"loaded": "loaded"} {
		s.runs(t, tag, "mirrored.test/app:"+tag, version)
	}
	s.runs(t, "default", "other.test/app:both", "first")
	if seen := first.seen() + second.seen() + origin.seen(); strings.Contains(seen, "Bearer") ||
		!strings.Contains(seen, "/second a") || !strings.Contains(seen, "/both b") {
		t.Errorf("want the user's headers, and not the key of minato's mirror:\n%s", seen)
	}
	s.expect(t, "minato image remove --force mirrored.test/app:second", 0, "removed mirrored.test/app:second")

	write("docker-style.test/ca.crt", ca) // while it runs
	write("docker-style.test/hosts.toml", fmt.Sprintf("server = %q", first.URL))
	s.runs(t, "docker-style", "docker-style.test/app:both", "first")
	write("127.0.0.1:5002/hosts.toml", "server = oops")
	s.fails(t, "broken", "127.0.0.1:5002/app:origin", "127.0.0.1:5002/hosts.toml")
	poll.OKWithin(t, podTime, func() error {
		if r := s.Verb("status", "-v"); r.Code() != 1 || !strings.Contains(r.Stdout, "127.0.0.1:5002/hosts.toml") {
			return fmt.Errorf("status does not name the broken file:\n%s", r.Output())
		}
		return nil
	})
}

func (s imageSources) keep(t *testing.T) {
	s.expect(t, "minato delete --keep-images", 0, "its images stay")
	const kept = ".minato containerd images root\n"
	if r := s.Shell(s.StateDir, "echo $(LC_ALL=C ls -A; ls -A containerd)"); r.Stdout != kept {
		t.Fatalf("the state folder has %q, want %q", r.Output(), kept)
	}
	s.expect(t, "minato up --detach --nodes 1 --kubeconfig "+s.UserKubeconfig(), 0)
	s.expect(t, "kubectl get pods", 0, "No resources")
	for _, tag := range []string{"origin", "loaded"} { // the registries are gone
		s.runs(t, tag, "mirrored.test/app:"+tag, tag, "--image-pull-policy=IfNotPresent")
	}
}
