//go:build linux

package kubeadm

import (
	"io"
	"log"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/registry"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/remote"

	"minato/internal/sys/version"
)

// startRegistry starts a registry on the machine Outside. All nodes pull from this registry, even if the name of an
// image contains another one.
func (c *Cluster) startRegistry(t testing.TB) {
	t.Helper()
	c.registry = c.Outside.Addr + ":5000"
	l, err := c.Outside.NS.Listen(t.Context(), "tcp", c.registry)
	if err != nil {
		t.Fatal(err)
	}
	server := &http.Server{Handler: registry.New(registry.Logger(log.New(io.Discard, "", 0)))}
	done := make(chan struct{})
	go func() {
		defer close(done)
		server.Serve(l)
	}()
	t.Cleanup(func() {
		server.Close()
		<-done
	})
}

// push sends an image to the registry.
func (c *Cluster) push(t testing.TB, image string, content remote.Taggable) {
	t.Helper()
	tag, err := name.NewTag(image)
	if err != nil {
		t.Fatal(err)
	}
	tag.Repository, err = name.NewRepository(c.registry + "/" + tag.RepositoryStr())
	if err != nil {
		t.Fatal(err)
	}
	fromOutside := remote.WithTransport(&http.Transport{DialContext: c.Outside.NS.DialContext})
	if err := remote.Push(tag, content, fromOutside); err != nil {
		t.Fatalf("send image %s to the registry: %v", image, err)
	}
}

// agentImage is the image of minato-agent in the cluster's registry.
func (c *Cluster) agentImage() string { return c.registry + "/minato-agent" }

// taggedAgentImage is the name under which pushAgent sends the image.
func (c *Cluster) taggedAgentImage() string { return c.agentImage() + ":" + agentTag() }

// agentTag is the tag that the tested chart and manifests have by default.
func agentTag() string {
	if released("minato-agent-image.tar") == "" {
		return "latest"
	}
	number, _, _ := strings.Cut(version.Release, "+")
	return number
}

// agentArchive returns the file with the image that pushAgent sends, and the name of the image in it.
func (c *Cluster) agentArchive() (file, image string) {
	if file := released("minato-agent-image.tar"); file != "" {
		return file, "localhost/minato-agent:" + agentTag()
	}
	return filepath.Join(c.dir, "agent.tar"), c.taggedAgentImage()
}

// pushAgent makes the image of minato-agent and sends it to the registry, as `make image PUSH=1` does. If a
// release is tested, it sends the image of that.
func (c *Cluster) pushAgent(t testing.TB) {
	t.Helper()
	if archive := released("minato-agent-image.tar"); archive != "" {
		c.pushArchive(t, c.taggedAgentImage(), archive)
		return
	}
	archive, image := c.agentArchive()
	c.Outside.Run(t, c.bin+"image", "-push", image, archive, runtime.GOARCH+"="+c.bin+"minato-agent")
}

// pushArchive sends an OCI archive with the images of all architectures.
func (c *Cluster) pushArchive(t testing.TB, image, archive string) {
	t.Helper()
	dir := t.TempDir()
	c.Outside.Run(t, "tar", "--extract", "--file="+archive, "--directory="+dir)
	top, err := layout.ImageIndexFromPath(dir)
	if err != nil {
		t.Fatal(err)
	}
	list, err := top.IndexManifest()
	if err != nil {
		t.Fatal(err)
	}
	images, err := top.ImageIndex(list.Manifests[0].Digest)
	if err != nil {
		t.Fatal(err)
	}
	c.push(t, image, images)
}

// released returns the path of a file of the release that is tested; empty if the checkout is tested.
func released(file string) string {
	if folder := os.Getenv("MINATO_RELEASE"); folder != "" {
		return filepath.Join(folder, file)
	}
	return ""
}
