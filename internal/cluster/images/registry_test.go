package images

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/google/go-containerregistry/pkg/crane"
	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/random"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/types"
	"github.com/google/go-containerregistry/pkg/v1/validate"
)

// serveRegistry serves a registry with the images of s, and returns its address. pushed collects the names of images.
func serveRegistry(t *testing.T, s *Store, pushed *[]string) string {
	t.Helper()
	g := &Registry{Store: s, OnPush: func(_ context.Context, i Image) { *pushed = append(*pushed, i.Ref) }}
	server := httptest.NewServer(g)
	t.Cleanup(server.Close)
	g.Host = server.Listener.Addr().String()
	return g.Host
}

// refs lists the images of a store without the address of their registry.
func refs(t *testing.T, s *Store) (all []string) {
	t.Helper()
	images, err := s.List()
	if err != nil {
		t.Fatal(err)
	}
	for _, i := range images {
		_, ref, _ := strings.Cut(i.Ref, "/")
		all = append(all, ref)
	}
	return all
}

func TestAPushedImageCanBePulledAndOtherImagesStay(t *testing.T) {
	s, pushed := open(t), []string(nil)
	host := serveRegistry(t, s, &pushed)
	first, second := randomImage(t), randomImage(t)
	for _, push := range []struct {
		ref   string
		image v1.Image
	}{{"/team/app:dev", first}, {"/other:1", first}, {"/team/app:dev", second}} {
		if err := crane.Push(push.image, host+push.ref, crane.Insecure); err != nil {
			t.Fatal(err)
		}
	}
	if want := []string{host + "/team/app:dev", host + "/other:1", host + "/team/app:dev"}; !slices.Equal(pushed, want) {
		t.Errorf("reported %q, want %q", pushed, want)
	}
	for ref, want := range map[string]v1.Image{"/team/app:dev": second, "/other:1": first} {
		got, err := crane.Pull(host+ref, crane.Insecure)
		if err != nil {
			t.Fatal(err)
		}
		if err := validate.Image(got); err != nil {
			t.Errorf("%s: %v", ref, err)
		}
		if a, b := digest(t, got), digest(t, want); a != b {
			t.Errorf("%s is %s, want %s", ref, a, b)
		}
	}
}

func digest(t *testing.T, image v1.Image) string {
	t.Helper()
	h, err := image.Digest()
	if err != nil {
		t.Fatal(err)
	}
	return h.String()
}

func TestAPushedIndexIsOneImage(t *testing.T) {
	s, pushed := open(t), []string(nil)
	host := serveRegistry(t, s, &pushed)
	for range 2 { // the second one replaces the first
		index, err := random.Index(10, 2, 3)
		if err != nil {
			t.Fatal(err)
		}
		ref, err := name.ParseReference(host+"/app:1", name.Insecure)
		if err != nil {
			t.Fatal(err)
		}
		if err := remote.WriteIndex(ref, index); err != nil {
			t.Fatal(err)
		}
		got, err := remote.Index(ref)
		if err != nil {
			t.Fatal(err)
		}
		if err := validate.Index(got); err != nil {
			t.Error(err)
		}
		if got := refs(t, s); !slices.Equal(got, []string{"app:1"}) {
			t.Errorf("the store lists %q", got)
		}
	}
	blobs, err := os.ReadDir(string(s.blobs))
	if err != nil || len(blobs) != 1+3*(1+1+2) {
		t.Errorf("%d blobs (%v), want those of one index with 3 images of 2 layers each", len(blobs), err)
	}
}

func TestABadPushIsRefused(t *testing.T) {
	s, pushed := open(t), []string(nil)
	server := serveRegistry(t, s, &pushed)
	none := strings.Repeat("0", 64)
	manifest := `{"schemaVersion":2,"config":{"digest":"sha256:` + none + `"}}`
	const manifestType = "application/vnd.oci.image.manifest.v1+json"
	for _, test := range []struct {
		method, path, contentType, body, host string
		status                                int
	}{
		{"PUT", "/v2/app/manifests/1", manifestType, manifest, server, 400},                   // its configuration was not pushed
		{"PUT", "/v2/app/manifests/1", manifestType, "{", server, 400},                        // no JSON
		{"PUT", "/v2/app/manifests/1", manifestType, `{"layers":[{}]}`, server, 400},          // no digest
		{"PUT", "/v2/app/manifests/1", "text/plain", "{}", server, 400},                       // no manifest
		{"PUT", "/v2/app/manifests/sha256:" + none, manifestType, "{}", server, 400},          // another digest
		{"PUT", "/v2/APP/manifests/1", manifestType, "{}", server, 400},                       // no valid name
		{"PUT", "/v2/app/manifests/1", manifestType, strings.Repeat(" ", 5<<20), server, 400}, // too large
		{"PATCH", "/v2/app/blobs/uploads/upload-none", "", "x", server, 404},
		{"PATCH", "/v2/app/blobs/uploads/..", "", "x", server, 404},
		{"POST", "/v2/app/blobs/uploads/?digest=sha256:" + none, "", "x", server, 400},
		{"POST", "/v2/app/blobs/uploads/?digest=md5:1", "", "x", server, 400},
		{"DELETE", "/v2/app/manifests/1", "", "", server, 400},
		{"POST", "/v2/app/blobs/uploads/", "", "x", "example.com:5001", 421}, // a web page after DNS rebinding
	} {
		r, err := http.NewRequest(test.method, "http://"+server+test.path, bytes.NewReader([]byte(test.body)))
		if err != nil {
			t.Fatal(err)
		}
		r.Host = test.host
		r.Header.Set("Content-Type", test.contentType)
		res, err := http.DefaultClient.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		res.Body.Close()
		if res.StatusCode != test.status {
			t.Errorf("%s %s: %d, want %d", test.method, test.path, res.StatusCode, test.status)
		}
	}
	if got := refs(t, s); len(got) > 0 || len(pushed) > 0 {
		t.Errorf("the store lists %q", got)
	}
}

func TestAWebPageCannotPush(t *testing.T) {
	s, pushed := open(t), []string(nil)
	server := serveRegistry(t, s, &pushed)
	for origin, status := range map[string]int{"": 202, "http://" + server: 202, "https://example.com": 403} {
		r, err := http.NewRequest("POST", "http://"+server+"/v2/app/blobs/uploads/", strings.NewReader("x"))
		if err != nil {
			t.Fatal(err)
		}
		if origin != "" {
			r.Header.Set("Origin", origin)
		}
		res, err := http.DefaultClient.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		res.Body.Close()
		if res.StatusCode != status {
			t.Errorf("origin %q: %d, want %d", origin, res.StatusCode, status)
		}
	}
}

func TestAnInterruptedUploadIsRemoved(t *testing.T) {
	s := open(t)
	id, err := s.newUpload()
	if err != nil {
		t.Fatal(err)
	}
	if _, err := s.appendUpload(id, iotest.TimeoutReader(iotest.OneByteReader(strings.NewReader("xx")))); err == nil {
		t.Error("an upload that breaks off is accepted")
	}
	if files, err := os.ReadDir(string(s.pendingBlobs)); err != nil || len(files) > 0 {
		t.Errorf("%v are left (%v)", files, err)
	}
}

// An index may be pushed before the images that it lists, so its descriptors can be wrong.
func TestABadIndexDoesNotStopTheStore(t *testing.T) {
	s, pushed := open(t), []string(nil)
	host := serveRegistry(t, s, &pushed)
	image := randomImage(t)
	layers, err := image.Layers()
	if err != nil {
		t.Fatal(err)
	}
	layer, err := layers[0].Digest()
	if err != nil {
		t.Fatal(err)
	}
	const indexType = "application/vnd.oci.image.index.v1+json"
	index := fmt.Sprintf(`{"manifests":[{"mediaType":%q,"digest":%q}]}`, indexType, layer)
	r, err := http.NewRequest("PUT", "http://"+host+"/v2/app/manifests/bad", strings.NewReader(index))
	if err != nil {
		t.Fatal(err)
	}
	r.Header.Set("Content-Type", indexType)
	res, err := http.DefaultClient.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	res.Body.Close()
	if res.StatusCode != http.StatusCreated {
		t.Fatal(res.Status)
	}
	if err := crane.Push(image, host+"/app:good", crane.Insecure); err != nil { // with the layer
		t.Fatal(err)
	}
	if err := s.removeUnusedBlobs(); err != nil {
		t.Error(err)
	}
	if _, err := crane.Pull(host+"/app@"+digest(t, image), crane.Insecure); err != nil {
		t.Error(err)
	}
}

func TestAnIndexThatRepeatsItselfIsReadOnce(t *testing.T) {
	s, parts := open(t), []v1.Descriptor(nil)
	for range 8 { // each index lists the one before 100 times
		data, err := json.Marshal(v1.IndexManifest{Manifests: parts})
		if err != nil {
			t.Fatal(err)
		}
		d, err := s.blobs.putBytes(t.Context(), data, types.OCIImageIndex)
		if err != nil {
			t.Fatal(err)
		}
		parts = slices.Repeat([]v1.Descriptor{d}, 100)
	}
	if found, err := s.blobs.reachableFrom(parts); err != nil || len(found) != 8 {
		t.Errorf("%d blobs (%v), want 8", len(found), err)
	}
}
