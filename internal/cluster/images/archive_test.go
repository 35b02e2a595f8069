package images

import (
	"archive/tar"
	"bytes"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/klauspost/compress/zstd"

	"minato/test/kit/testenv"
)

// loadBytes loads an archive from a file whose name says nothing about its format.
func loadBytes(t *testing.T, data []byte) ([]Image, error) {
	t.Helper()
	file := filepath.Join(t.TempDir(), "copy")
	if err := os.WriteFile(file, data, 0o600); err != nil {
		t.Fatal(err)
	}
	return open(t).Load(t.Context(), file)
}

func TestCompressedArchivesLoadUnlessTheyAreCutShort(t *testing.T) {
	file := dockerArchive(t, "app:1", randomImage(t))
	plain, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	z, err := zstd.NewWriter(nil)
	if err != nil {
		t.Fatal(err)
	}
	archives := map[string][]byte{"plain": plain, "zstd": z.EncodeAll(plain, nil),
		"pzstd": z.EncodeAll(plain, []byte("\x50\x2a\x4d\x18\x04\x00\x00\x00size"))}
	for _, program := range []string{"gzip", "xz", "bzip2"} {
		if archives[program], err = exec.Command(testenv.RequireBinary(t, program), "--stdout", file).Output(); err != nil {
			t.Fatalf("%s: %v", program, err)
		}
	}
	for format, data := range archives {
		if loaded, err := loadBytes(t, data); err != nil || len(loaded) != 1 {
			t.Errorf("%s: loaded %v, %v", format, loaded, err)
		}
		if _, err := loadBytes(t, data[:2001]); !errors.Is(err, ErrCorruptArchive) {
			t.Errorf("%s, cut short: %v", format, err)
		}
	}
}

func TestLoadSaysWhatAFileIsInstead(t *testing.T) {
	var export bytes.Buffer
	w := tar.NewWriter(&export)
	if err := errors.Join(w.AddFS(fstest.MapFS{"bin/sh": {}}), w.Close()); err != nil {
		t.Fatal(err)
	}
	for content, want := range map[string]string{"": "is empty", "PK\x03\x04...": "zip file", "FROM x": "not a tar file",
		export.String(): "has no manifest.json"} {
		_, err := loadBytes(t, []byte(content))
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "/copy") {
			t.Errorf("%v, want %q and no path", err, want)
		}
	}
}

func TestAFolderWithALayoutLoadsUnlessABlobIsMissing(t *testing.T) {
	for ref, want := range map[string]string{"quay.io/a/b:1": "quay.io/a/b:1", "web": "docker.io/library/web:latest",
		"v1.2": "docker.io/library/shop:v1.2", "": "docker.io/library/shop:latest"} {
		dir, image := filepath.Join(t.TempDir(), "Shop"), randomImage(t)
		path, err := layout.Write(dir, mustIndex(t))
		if err != nil {
			t.Fatal(err)
		}
		if err := path.AppendImage(image, layout.WithAnnotations(map[string]string{refAnnotation: ref})); err != nil {
			t.Fatal(err)
		}
		load := func() ([]Image, error) {
			var archive bytes.Buffer
			if err := ArchiveOCILayout(&archive, dir); err != nil {
				t.Fatal(err)
			}
			return loadBytes(t, archive.Bytes())
		}
		if loaded, err := load(); err != nil || len(loaded) != 1 || loaded[0].Ref != want {
			t.Errorf("named %q: loaded %v, %v, want %s", ref, loaded, err, want)
		}
		config, err := image.ConfigName()
		if err := errors.Join(err, path.RemoveBlob(config)); err != nil {
			t.Fatal(err)
		}
		if loaded, err := load(); err == nil || len(loaded) > 0 || !strings.Contains(err.Error(), config.Hex) {
			t.Errorf("without a blob: loaded %v, %v", loaded, err)
		}
	}
}
