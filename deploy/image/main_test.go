package main

import (
	"archive/tar"
	"bytes"
	"io"
	"log"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/registry"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
)

func TestEachArchitectureGetsItsProgram(t *testing.T) {
	server := httptest.NewServer(registry.New(registry.Logger(log.New(io.Discard, "", 0))))
	defer server.Close()
	dir := t.TempDir()
	var programs []string
	for _, arch := range []string{"amd64", "arm64"} {
		file := filepath.Join(dir, arch, "minato-agent")
		if err := os.Mkdir(filepath.Dir(file), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(file, []byte("for "+arch), 0o600); err != nil {
			t.Fatal(err)
		}
		programs = append(programs, arch+"="+file)
	}
	image := strings.TrimPrefix(server.URL, "http://") + "/agent:1"
	if err := run(image, filepath.Join(dir, "image.tar"), programs, alone(""), options{push: true}); err != nil {
		t.Fatal(err)
	}
	tag, err := name.NewTag(image)
	if err != nil {
		t.Fatal(err)
	}
	for _, arch := range []string{"amd64", "arm64"} {
		got, err := remote.Image(tag, remote.WithPlatform(v1.Platform{OS: "linux", Architecture: arch}))
		if err != nil {
			t.Fatal(err)
		}
		files := tar.NewReader(mutate.Extract(got))
		header, err := files.Next()
		if err != nil {
			t.Fatal(err)
		}
		content, err := io.ReadAll(files)
		if err != nil || header.Name != "minato-agent" || header.Mode != 0o755 || string(content) != "for "+arch {
			t.Errorf("%s has %s with mode %o: %q, %v", arch, header.Name, header.Mode, content, err)
		}
	}
}

func TestTheArchiveHasNoTimesAndOwners(t *testing.T) {
	dir := t.TempDir()
	program, file := filepath.Join(dir, "program"), filepath.Join(dir, "image.tar")
	if err := os.WriteFile(program, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := run("agent:1", file, []string{"amd64=" + program}, alone(""), options{}); err != nil {
		t.Fatal(err)
	}
	archive, err := os.Open(file)
	if err != nil {
		t.Fatal(err)
	}
	defer archive.Close()
	names := map[string]bool{}
	for files := tar.NewReader(archive); ; {
		header, err := files.Next()
		if err == io.EOF {
			break
		}
		if err != nil {
			t.Fatal(err)
		}
		names[header.Name] = true
		if header.ModTime.Unix() != 0 || header.Uname != "" || header.Gname != "" {
			t.Errorf("%s belongs to %q, and is from %s", header.Name, header.Uname, header.ModTime)
		}
	}
	if !names["index.json"] || !names["oci-layout"] {
		t.Errorf("the archive has only %v", names)
	}
}

func TestAReleasesImageHasItsLicensesAndBothNames(t *testing.T) {
	dir := t.TempDir()
	err := os.CopyFS(dir, fstest.MapFS{"minato": {}, "base.tar": {Data: make([]byte, 1024)},
		"licenses/example.com/library/NOTICE": {}})
	if err != nil {
		t.Fatal(err)
	}

	opts := options{alias: "localhost/minato:latest", licensesDir: dir + "/licenses"}
	if err := run("localhost/minato:1", dir+"/image.tar", []string{"amd64=" + dir + "/minato"}, ofCluster, opts); err != nil {
		t.Fatal(err)
	}

	for _, text := range []string{"localhost/minato:1", opts.alias} {
		tag, err := name.NewTag(text)
		if err != nil {
			t.Fatal(err)
		}
		image, err := tarball.ImageFromPath(dir+"/image-linux-amd64.tar", &tag)
		if err != nil {
			t.Fatalf("%s: %v", tag, err)
		}

		files, err := io.ReadAll(mutate.Extract(image))
		if err != nil || !bytes.Contains(files, []byte(licensesPath+"example.com/library/NOTICE")) {
			t.Errorf("%s lacks the notice: %v", tag, err)
		}
	}
}
