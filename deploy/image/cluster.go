package main

import (
	"archive/tar"
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"github.com/google/go-containerregistry/pkg/v1/types"

	"minato/examples"
)

// ofCluster is the kind of the image of `minato up`.
var ofCluster = kind{packCluster, types.DockerManifestList, writeForDocker}

// packCluster makes the image of `minato up`. It has Docker's format, because OCI's has no health check. The arguments
// of `docker run` are further flags of `up`.
func packCluster(arch, program string) (v1.Image, error) {
	base, err := tarball.LayerFromFile(filepath.Join(filepath.Dir(program), "base.tar"), tarball.WithCompressedCaching)
	if err != nil {
		return nil, err
	}
	own, err := programLayer(program, "usr/bin/minato", types.DockerLayer)
	if err != nil {
		return nil, err
	}
	home, err := homeLayer()
	if err != nil {
		return nil, err
	}
	return assemble(empty.Image, arch, v1.Config{
		Entrypoint: []string{"/usr/bin/minato", "up", "--publish"},
		Env:        []string{"PATH=/usr/local/bin:/usr/sbin:/usr/bin", "HOME=/root", "MINATO_IMAGE=1"},
		WorkingDir: "/root",
		Volumes:    map[string]struct{}{"/var/lib/minato": {}},
		Healthcheck: &v1.HealthConfig{Test: []string{"CMD", "/usr/bin/minato", "status"},
			Interval: 15 * time.Second, Timeout: 30 * time.Second, StartPeriod: 5 * time.Minute, Retries: 3},
	}, base, own, home)
}

// homeLayer has the directories that the README's commands expect in the working directory, as in a checkout.
func homeLayer() (v1.Layer, error) {
	var files bytes.Buffer
	archive := tar.NewWriter(&files)
	addDirectory := func(name string) error {
		return archive.WriteHeader(&tar.Header{Typeflag: tar.TypeDir, Name: name + "/", Mode: 0o755})
	}
	if err := addDirectory("root/bin"); err != nil {
		return nil, err
	}

	err := fs.WalkDir(examples.Files, ".", func(file string, entry fs.DirEntry, err error) error {
		name := path.Join("root/examples", file)
		switch {
		case err != nil:
			return err
		case entry.IsDir():
			return addDirectory(name)
		}

		content, err := examples.Files.ReadFile(file)
		if err != nil {
			return err
		}
		return addFile(archive, name, 0o644, content)
	})
	if err := errors.Join(err, archive.Close()); err != nil {
		return nil, err
	}
	return layerOf(files.Bytes(), types.DockerLayer)
}

// writeForDocker writes one archive for each architecture, since `docker load` takes several only with the image store
// of containerd.
func writeForDocker(tags []name.Tag, all v1.ImageIndex, file string) error {
	index, err := all.IndexManifest()
	if err != nil {
		return err
	}
	for _, m := range index.Manifests {
		one, err := all.Image(m.Digest)
		if err != nil {
			return err
		}
		archive := strings.TrimSuffix(file, ".tar") + "-linux-" + m.Platform.Architecture + ".tar"
		if err := writeWithTags(archive, one, tags); err != nil {
			return err
		}
	}
	return nil
}

// writeWithTags writes an archive for `docker load`. Package tarball lists several tags in a random order, and the same
// image must give the same file. So it gets one tag, and the others are added to its manifest.
func writeWithTags(file string, image v1.Image, tags []name.Tag) error {
	var original bytes.Buffer
	if err := tarball.Write(tags[0], image, &original); err != nil {
		return err
	}

	manifest, err := tarball.ComputeManifest(map[name.Reference]v1.Image{tags[0]: image})
	if err != nil {
		return err
	}
	for _, tag := range tags[1:] {
		manifest[0].RepoTags = append(manifest[0].RepoTags, tag.String())
	}

	out, err := os.Create(file)
	if err != nil {
		return err
	}
	archive := tar.NewWriter(out)
	return errors.Join(copyWithManifest(archive, tar.NewReader(&original), manifest), archive.Close(), out.Close())
}

// copyWithManifest copies an image's archive, and replaces its manifest.
func copyWithManifest(to *tar.Writer, from *tar.Reader, manifest tarball.Manifest) error {
	for {
		header, err := from.Next()
		if err == io.EOF {
			return nil
		}
		if err != nil {
			return err
		}

		content, err := io.ReadAll(from)
		if err == nil && header.Name == "manifest.json" {
			content, err = json.Marshal(manifest)
		}
		if err != nil {
			return err
		}
		if err := addFile(to, header.Name, header.Mode, content); err != nil {
			return err
		}
	}
}
