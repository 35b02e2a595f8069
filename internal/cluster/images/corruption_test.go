package images

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/google/go-containerregistry/pkg/v1/validate"
)

// zeroBlobs imitates a power cut: each blob keeps a part of its size, and nothing of its content.
func zeroBlobs(t *testing.T, s *Store, percent int) {
	t.Helper()
	files, _ := filepath.Glob(filepath.Join(string(s.blobs), "*"))
	for _, file := range files {
		data, err := os.ReadFile(file)
		if err == nil {
			err = os.WriteFile(file, make([]byte, len(data)*percent/100), 0o600)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
}

func checkWhole(t *testing.T, s *Store, registry, ref string) {
	t.Helper()
	image, err := pull(t, mirror(s), registry, ref)
	if err == nil {
		err = validate.Image(image, validate.Fast)
	}
	if err != nil {
		t.Errorf("%s: %v", ref, err)
	}
}

func TestLoadingAgainRepairsBlobs(t *testing.T) {
	for _, percent := range []int{0, 100} {
		s, file := open(t), dockerArchive(t, "example.test/app:1", randomImage(t))
		for range 2 {
			zeroBlobs(t, s, percent)
			if _, err := s.Load(t.Context(), file); err != nil {
				t.Fatal(err)
			}
		}
		checkWhole(t, s, "example.test", "app:1")
	}
}

func TestOpenRemovesDamagedImagesAndThePauseImageComesBack(t *testing.T) {
	for _, percent := range []int{0, 100} {
		s := open(t)
		if err := s.EnsurePauseImage(); err != nil {
			t.Fatal(err)
		}
		if _, err := s.Load(t.Context(), dockerArchive(t, "example.test/damaged:1", randomImage(t))); err != nil {
			t.Fatal(err)
		}
		zeroBlobs(t, s, percent)
		s, err := Open(s.dir, slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		if err := s.EnsurePauseImage(); err != nil {
			t.Fatal(err)
		}
		if list, err := s.List(); err != nil || len(list) != 1 {
			t.Errorf("the store has %v (%v), want only the pause image", list, err)
		}
		checkWhole(t, s, "minato.local", "pause:1")
	}
}
