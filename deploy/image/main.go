// Command image packs a program, such as minato-agent, as a container image, without Docker. The image has one file for
// each architecture, and perhaps licences. See `make image`. With -cluster, it packs the image of `minato up`.
package main

import (
	"archive/tar"
	"bytes"
	"errors"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"github.com/google/go-containerregistry/pkg/v1/types"
)

func main() {
	push := flag.Bool("push", false, "also send the image to the registry in its name, with the logins of `docker login`")
	user := flag.String("user", "", "user `ID` that runs the program (default: root)")
	cluster := flag.Bool("cluster", false, "pack minato on the base.tar beside it, as FILE-linux-ARCH.tar")
	alias := flag.String("alias", "", "a second `NAME` that the image has in the file")
	licenses := flag.String("licenses", "", "`DIRECTORY` to add as /"+licensesPath)
	flag.Usage = func() {
		fmt.Fprintln(flag.CommandLine.Output(),
			"usage: image [FLAGS] NAME FILE.tar ARCHITECTURE=PROGRAM...")
		flag.PrintDefaults()
	}
	flag.Parse()
	if flag.NArg() < 3 {
		flag.Usage()
		os.Exit(2)
	}
	k := alone(*user)
	if *cluster {
		k = ofCluster
	}
	opts := options{push: *push, alias: *alias, licensesDir: *licenses}
	if err := run(flag.Arg(0), flag.Arg(1), flag.Args()[2:], k, opts); err != nil {
		fmt.Fprintln(os.Stderr, "image:", err)
		os.Exit(1)
	}
}

// options are the flags that apply to every kind of image.
type options struct {
	push        bool
	alias       string
	licensesDir string
}

// kind says how an image is made and stored.
type kind struct {
	pack  func(arch, program string) (v1.Image, error)
	index types.MediaType
	write func(tags []name.Tag, all v1.ImageIndex, file string) error
}

// alone is the kind of image whose only file is a program.
func alone(user string) kind {
	return kind{func(arch, program string) (v1.Image, error) { return pack(arch, program, user) },
		types.OCIImageIndex, write}
}

func run(image, file string, programs []string, k kind, opts options) error {
	tag, err := name.NewTag(image)
	if err != nil {
		return fmt.Errorf("read the name of the image: %w", err)
	}

	tags := []name.Tag{tag}
	if opts.alias != "" && opts.alias != image {
		alias, err := name.NewTag(opts.alias)
		if err != nil {
			return fmt.Errorf("read the alias of the image: %w", err)
		}
		tags = append(tags, alias)
	}

	all := mutate.IndexMediaType(empty.Index, k.index)
	for _, p := range programs {
		arch, program, _ := strings.Cut(p, "=")
		one, err := k.pack(arch, program)
		if err == nil && opts.licensesDir != "" {
			one, err = addLicenses(one, opts.licensesDir)
		}
		if err != nil {
			return fmt.Errorf("pack %s: %w", p, err)
		}
		all = mutate.AppendManifests(all, mutate.IndexAddendum{Add: one,
			Descriptor: v1.Descriptor{Platform: &v1.Platform{OS: "linux", Architecture: arch}}})
	}
	if err := k.write(tags, all, file); err != nil {
		return fmt.Errorf("write %s: %w", file, err)
	}
	if opts.push {
		if err := remote.WriteIndex(tag, all, remote.WithAuthFromKeychain(authn.DefaultKeychain)); err != nil {
			return fmt.Errorf("send the image to its registry: %w", err)
		}
	}
	return nil
}

// pack makes an image whose only file is the program. The same program gives the same image.
func pack(arch, program, user string) (v1.Image, error) {
	layer, err := programLayer(program, filepath.Base(program), types.OCILayer)
	if err != nil {
		return nil, err
	}
	base := mutate.ConfigMediaType(mutate.MediaType(empty.Image, types.OCIManifestSchema1), types.OCIConfigJSON)
	return assemble(base, arch, v1.Config{Entrypoint: []string{"/" + filepath.Base(program)}, User: user}, layer)
}

// programLayer returns a layer that has the program at a path.
func programLayer(program, path string, media types.MediaType) (v1.Layer, error) {
	content, err := os.ReadFile(program)
	if err != nil {
		return nil, err
	}
	var files bytes.Buffer
	archive := tar.NewWriter(&files)
	if err := errors.Join(addFile(archive, path, 0o755, content), archive.Close()); err != nil {
		return nil, err
	}
	return layerOf(files.Bytes(), media)
}

const licensesPath = "usr/share/doc/minato/licenses/"

// addLicenses adds a layer with the files of a directory, at the same place as in the Debian package.
func addLicenses(image v1.Image, dir string) (v1.Image, error) {
	var files bytes.Buffer
	archive := tar.NewWriter(&files)
	if err := errors.Join(addFiles(archive, dir, licensesPath), archive.Close()); err != nil {
		return nil, err
	}

	manifest, err := image.Manifest()
	if err != nil {
		return nil, err
	}
	layer, err := layerOf(files.Bytes(), manifest.Layers[0].MediaType) // Docker's or OCI's
	if err != nil {
		return nil, err
	}
	return mutate.AppendLayers(image, layer)
}

func layerOf(archive []byte, media types.MediaType) (v1.Layer, error) {
	return tarball.LayerFromOpener(func() (io.ReadCloser, error) {
		return io.NopCloser(bytes.NewReader(archive)), nil
	}, tarball.WithCompressedCaching, tarball.WithMediaType(media))
}

func assemble(base v1.Image, arch string, c v1.Config, layers ...v1.Layer) (v1.Image, error) {
	one, err := mutate.AppendLayers(base, layers...)
	if err != nil {
		return nil, err
	}
	config, err := one.ConfigFile()
	if err != nil {
		return nil, err
	}
	config = config.DeepCopy()
	config.OS, config.Architecture, config.Config = "linux", arch, c
	return mutate.ConfigFile(one, config)
}

// write writes an OCI layout as a tar archive. containerd takes the name from the first annotation, other programs from
// the second.
func write(tags []name.Tag, all v1.ImageIndex, file string) error {
	dir, err := os.MkdirTemp(filepath.Dir(file), "image-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	folder, err := layout.Write(dir, empty.Index)
	if err != nil {
		return err
	}
	for _, tag := range tags {
		names := map[string]string{"io.containerd.image.name": tag.Name(), "org.opencontainers.image.ref.name": tag.TagStr()}
		if err := folder.AppendIndex(all, layout.WithAnnotations(names)); err != nil {
			return err
		}
	}
	out, err := os.Create(file)
	if err != nil {
		return err
	}
	archive := tar.NewWriter(out)
	return errors.Join(addFiles(archive, dir, ""), archive.Close(), out.Close())
}

// addFiles adds the files of a directory below prefix. It leaves out times and owners, so that the same image gives the
// same archive.
func addFiles(archive *tar.Writer, dir, prefix string) error {
	return filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		content, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		rel, err := filepath.Rel(dir, path)
		if err != nil {
			return err
		}
		return addFile(archive, prefix+filepath.ToSlash(rel), 0o644, content)
	})
}

func addFile(archive *tar.Writer, name string, mode int64, content []byte) error {
	if err := archive.WriteHeader(&tar.Header{Name: name, Mode: mode, Size: int64(len(content))}); err != nil {
		return err
	}
	_, err := archive.Write(content)
	return err
}
