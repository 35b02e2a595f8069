//go:build linux

package instance

import (
	"archive/tar"
	"bytes"
	"errors"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"runtime"
	"testing"

	"github.com/google/go-containerregistry/pkg/crane"
	mock "github.com/google/go-containerregistry/pkg/registry"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"minato/test/kit/testenv"
	"minato/test/kit/world"
)

// registryAddress is on the loopback of the instance's host, where containerd uses plain HTTP.
const registryAddress = "127.0.0.1:5000"

// registry is a registry in memory, which outlives the hosts that it serves.
type registry struct {
	handler http.Handler
	push    string // its address for the test
}

func newRegistry(t *testing.T) *registry {
	handler := mock.New(mock.Logger(log.New(io.Discard, "", 0)))
	server := httptest.NewServer(handler)
	t.Cleanup(server.Close)
	return &registry{handler, server.Listener.Addr().String()}
}

func (r *registry) serve(t *testing.T, w *world.World) {
	l, err := w.Host.Listen(t.Context(), "tcp", registryAddress)
	if err != nil {
		t.Fatal(err)
	}
	server := &http.Server{Handler: r.handler}
	go server.Serve(l)
	t.Cleanup(func() { server.Close() })
}

// put adds an image, and returns its name for pods.
func (r *registry) put(t *testing.T, repository string, image v1.Image) string {
	if err := crane.Push(image, r.push+"/"+repository+":1"); err != nil {
		t.Error(err)
	}
	return registryAddress + "/" + repository + ":1"
}

func podProgram(t *testing.T) []byte {
	file := filepath.Join(t.TempDir(), "pod")
	if err := testenv.Build(file, "./testdata/pod", "-ldflags=-s -w"); err != nil {
		t.Fatal(err)
	}
	program, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	return program
}

// podImage returns an image with two layers: the program, which all images share, and files that depend on name.
func podImage(t *testing.T, program []byte, name string) v1.Image {
	image, err := mutate.ConfigFile(empty.Image, &v1.ConfigFile{Architecture: runtime.GOARCH, OS: "linux",
		RootFS: v1.RootFS{Type: "layers"}, Config: v1.Config{Entrypoint: []string{"/pod"}}})
	errs := []error{err}
	for _, files := range []map[string][]byte{
		{"pod": program},
		{"name": []byte(name), "data": bytes.Repeat([]byte(name), 10000)},
	} {
		var content bytes.Buffer
		archive := tar.NewWriter(&content)
		for file, data := range files {
			errs = append(errs, archive.WriteHeader(&tar.Header{Name: file, Mode: 0o755, Size: int64(len(data))}))
			_, err := archive.Write(data)
			errs = append(errs, err)
		}
		errs = append(errs, archive.Close())
		layer, err := tarball.LayerFromOpener(func() (io.ReadCloser, error) {
			return io.NopCloser(bytes.NewReader(content.Bytes())), nil
		})
		errs = append(errs, err)
		image, err = mutate.AppendLayers(image, layer)
		errs = append(errs, err)
	}
	if err := errors.Join(errs...); err != nil {
		t.Error(err)
	}
	return image
}
