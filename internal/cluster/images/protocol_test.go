package images

import (
	"crypto/sha256"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// registryClient sends single requests, so that a test can follow the steps of a real client.
type registryClient struct {
	t     *testing.T
	store *Store
	host  string
}

func newRegistryClient(t *testing.T) registryClient {
	store := open(t)
	return registryClient{t, store, serveRegistry(t, store, new([]string))}
}

// expect sends a request such as "GET /v2/", checks its status, and returns the response's header and body.
func (c registryClient) expect(status int, request, body string, headers ...string) (http.Header, string) {
	c.t.Helper()
	method, path, _ := strings.Cut(request, " ")
	r, err := http.NewRequest(method, "http://"+c.host+path, strings.NewReader(body))
	if err != nil {
		c.t.Fatal(err)
	}
	for _, header := range headers {
		name, value, _ := strings.Cut(header, ": ")
		r.Header.Set(name, value)
	}

	res, err := http.DefaultClient.Do(r)
	if err != nil {
		c.t.Fatal(err)
	}
	defer res.Body.Close()
	content, err := io.ReadAll(res.Body)
	if err != nil || res.StatusCode != status {
		c.t.Fatalf("%s: %s %s (%v), want %d", request, res.Status, content, err, status)
	}
	return res.Header, string(content)
}

func (c registryClient) expectError(status int, code, request, body string, headers ...string) {
	c.t.Helper()
	if _, got := c.expect(status, request, body, headers...); !strings.HasPrefix(got, `{"errors":[{"code":"`+code+`"`) {
		c.t.Errorf("%s: %s, want the code %s", request, got, code)
	}
}

func (c registryClient) startUpload() (location string) {
	c.t.Helper()
	header, _ := c.expect(202, "POST /v2/app/blobs/uploads/", "")
	return header.Get("Location")
}

func (c registryClient) pushBlob(content string) {
	c.t.Helper()
	c.expect(201, "POST /v2/app/blobs/uploads/?digest="+digestOf(content), content)
}

func (c registryClient) expectLeftovers(want int) {
	c.t.Helper()
	if files, err := os.ReadDir(string(c.store.pendingBlobs)); err != nil || len(files) != want {
		c.t.Errorf("%v are left (%v), want %d files", files, err, want)
	}
}

func digestOf(content string) string { return fmt.Sprintf("sha256:%x", sha256.Sum256([]byte(content))) }

const dockerManifest = "Content-Type: application/vnd.docker.distribution.manifest.v2+json"

func manifestOf(config, layer string) string {
	return fmt.Sprintf(`{"schemaVersion":2,"config":{"digest":%q},"layers":[{"digest":%q}]}`,
		digestOf(config), digestOf(layer))
}

// These are the requests of Docker 20.10. It takes the size of each blob from a HEAD after the upload.
func TestAPushAsDockerMakesIt(t *testing.T) {
	c := newRegistryClient(t)
	for _, content := range []string{"layer", "config"} {
		blob := "/v2/app/blobs/" + digestOf(content)
		c.expect(404, "HEAD "+blob, "")
		upload := c.startUpload()
		c.expect(202, "PATCH "+upload, content)
		c.expect(201, "PUT "+upload+"?digest="+digestOf(content), "")

		header, _ := c.expect(200, "HEAD "+blob, "")
		if header.Get("Content-Length") != fmt.Sprint(len(content)) ||
			header.Get("Docker-Content-Digest") != digestOf(content) {
			t.Errorf("HEAD of the %s: %v", content, header)
		}
	}
	c.expect(201, "PUT /v2/app/manifests/dev", manifestOf("config", "layer"), dockerManifest)

	c.expect(201, "POST /v2/other/blobs/uploads/?from=app&mount="+digestOf("layer"), "")
	if _, got := c.expect(200, "GET /v2/other/blobs/"+digestOf("layer"), ""); got != "layer" {
		t.Errorf("the mounted layer is %q", got)
	}
	c.expectLeftovers(0)
}

func TestAChunkedUploadCanBeResumed(t *testing.T) {
	c := newRegistryClient(t)
	upload := c.startUpload()
	c.expect(202, "PATCH "+upload, "abc", "Content-Range: 0-2")
	c.expectError(416, "BLOB_UPLOAD_INVALID", "PATCH "+upload, "abc", "Content-Range: 0-2")
	if header, _ := c.expect(204, "GET "+upload, ""); header.Get("Range") != "0-2" {
		t.Errorf("the upload has the range %q", header.Get("Range"))
	}
	c.expect(201, "PUT "+upload+"?digest="+digestOf("abcde"), "de", "Content-Range: 3-4")
}

func TestACancelledOrDamagedUploadLeavesNothing(t *testing.T) {
	c := newRegistryClient(t)
	header, _ := c.expect(202, "POST /v2/app/blobs/uploads/?from=other&mount="+digestOf("absent"), "")
	c.expect(204, "DELETE "+header.Get("Location"), "")
	c.expectError(404, "BLOB_UPLOAD_UNKNOWN", "PATCH "+header.Get("Location"), "x")

	c.expectError(400, "DIGEST_INVALID", "PUT "+c.startUpload()+"?digest="+digestOf("sent"), "arrived")
	c.expectError(400, "DIGEST_INVALID", "PUT "+c.startUpload(), "without a digest")
	c.expectError(404, "BLOB_UNKNOWN", "GET /v2/app/blobs/"+digestOf("sent"), "")
	c.expectLeftovers(0)
}

func TestTheBlobsOfARefusedManifestOutliveAnotherPush(t *testing.T) {
	c := newRegistryClient(t)
	c.pushBlob("layer")
	c.expectError(400, "MANIFEST_BLOB_UNKNOWN", "PUT /v2/app/manifests/1", manifestOf("config", "layer"), dockerManifest)

	c.pushBlob("other")
	c.expect(201, "PUT /v2/app/manifests/2", manifestOf("other", "other"), dockerManifest)

	c.pushBlob("config")
	c.expect(201, "PUT /v2/app/manifests/1", manifestOf("config", "layer"), dockerManifest)
}

func TestAnAbandonedPushIsRemovedByALaterOne(t *testing.T) {
	c := newRegistryClient(t)
	c.startUpload()
	c.pushBlob("abandoned")
	c.pushBlob("resumed")
	files, _ := filepath.Glob(filepath.Join(string(c.store.pendingBlobs), "*"))
	for _, file := range files {
		if err := os.Chtimes(file, time.Time{}, time.Now().Add(-uploadTTL-time.Minute)); err != nil {
			t.Fatal(err)
		}
	}

	c.expect(200, "HEAD /v2/app/blobs/"+digestOf("resumed"), "")
	c.pushBlob("config")
	c.expect(201, "PUT /v2/app/manifests/1", manifestOf("config", "resumed"), dockerManifest)
	c.expectLeftovers(0)
}

// skopeo inspect needs the tags.
func TestTagsAreListedInPages(t *testing.T) {
	c := newRegistryClient(t)
	c.expectError(404, "NAME_UNKNOWN", "GET /v2/app/tags/list", "")
	c.expectError(404, "MANIFEST_UNKNOWN", "GET /v2/app/manifests/a", "")
	c.pushBlob("x")
	for _, path := range []string{"app/manifests/c", "app/manifests/a", "app/manifests/b", "app/sub/manifests/d"} {
		c.expect(201, "PUT /v2/"+path, manifestOf("x", "x"), dockerManifest)
	}

	for query, want := range map[string]string{"": `"a","b","c"`, "?n=2": `"a","b"`, "?n=2&last=b": `"c"`, "?n=0": ""} {
		if _, got := c.expect(200, "GET /v2/app/tags/list"+query, ""); got != `{"name":"app","tags":[`+want+"]}\n" {
			t.Errorf("%q: %s", query, got)
		}
	}
}
