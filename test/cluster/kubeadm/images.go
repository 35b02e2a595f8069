//go:build linux

package kubeadm

import (
	"archive/tar"
	"bytes"
	"os"
	"path"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/static"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"github.com/google/go-containerregistry/pkg/v1/types"

	"minato/test/kit/recipe"
)

// fromRecipes returns images of test/cmd/images by their names.
func fromRecipes(t testing.TB, names ...string) map[string]v1.Image {
	t.Helper()
	cache, err := recipe.Cache()
	if err != nil {
		t.Fatal(err)
	}
	files, err := recipe.Tars(t.Context(), cache, names...)
	if err != nil {
		t.Fatal(err)
	}
	images := map[string]v1.Image{}
	for name, file := range files {
		if images[name], err = tarball.ImageFromPath(file, nil); err != nil {
			t.Fatal(err)
		}
	}
	return images
}

// pushRecipes sends images of test/cmd/images to the registry.
func (c *Cluster) pushRecipes(t testing.TB, names []string) {
	t.Helper()
	for name, image := range fromRecipes(t, names...) {
		c.push(t, name, image)
	}
}

// pushKubernetes makes the images that kubeadm asks for, and sends them to the registry.
func (c *Cluster) pushKubernetes(t testing.TB) {
	t.Helper()
	bases := fromRecipes(t, "minato/pause", "minato/netfilter")
	for line := range strings.Lines(c.Kubeadm(t, "config", "images", "list", c.kubeadmConfig(t))) {
		image := strings.TrimSpace(line)
		if strings.Contains(image, " ") {
			continue // a warning
		}
		name, _, _ := strings.Cut(path.Base(image), ":")
		program := c.program(t, name)
		switch name {
		case "pause":
			c.push(t, image, bases["minato/pause"])
			continue
		case "etcd":
			program = buildEtcd(t)
		}
		// kube-proxy needs all of this base, and the programs of conda-forge need its dynamic loader.
		made, err := withProgram(bases["minato/netfilter"], name, program)
		if err != nil {
			t.Fatalf("make the image %s: %v", image, err)
		}
		c.push(t, image, made)
	}
}

// withProgram adds a program to an image, as its entry point.
func withProgram(base v1.Image, name, from string) (v1.Image, error) {
	files, err := packFiles([]imageFile{{"usr/local/bin/" + name, from, 0o755}})
	if err != nil {
		return nil, err
	}
	// To compress and unpack the programs would take longer than to start the cluster.
	made, err := mutate.AppendLayers(base, static.NewLayer(files, types.DockerUncompressedLayer))
	if err != nil {
		return nil, err
	}
	return mutate.Config(made, v1.Config{Entrypoint: []string{name}, Env: []string{"PATH=/usr/local/bin:/usr/sbin"}})
}

// imageFile is a file of an image, with the content of another file. A file without a mode is a link.
type imageFile struct {
	path, from string
	mode       int64
}

// packFiles returns a tar archive.
func packFiles(files []imageFile) ([]byte, error) {
	var packed bytes.Buffer
	archive := tar.NewWriter(&packed)
	for _, f := range files {
		header := &tar.Header{Name: f.path, Mode: f.mode}
		var content []byte
		if f.mode == 0 {
			header.Typeflag, header.Linkname = tar.TypeSymlink, f.from
		} else {
			var err error
			if content, err = os.ReadFile(f.from); err != nil {
				return nil, err
			}
			header.Size = int64(len(content))
		}
		if err := archive.WriteHeader(header); err != nil {
			return nil, err
		}
		if _, err := archive.Write(content); err != nil {
			return nil, err
		}
	}
	if err := archive.Close(); err != nil {
		return nil, err
	}
	return packed.Bytes(), nil
}
