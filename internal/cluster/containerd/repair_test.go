//go:build linux

package containerd_test

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"

	"minato/internal/cluster/containerd"
	"minato/internal/cluster/images"
	"minato/internal/cluster/images/unpack"
	"minato/test/kit/containerdtest"
)

// pauseFile returns the unpacked pause program.
func pauseFile(t *testing.T, w *containerdtest.Env) string {
	t.Helper()
	files, _ := filepath.Glob(filepath.Join(w.Config.Dir, "root/*overlayfs/snapshots/*/fs/pause"))
	if len(files) != 1 {
		t.Fatalf("the unpacked pause programs are %q, want one", files)
	}
	return files[0]
}

// stoppedSandbox leaves a sandbox that has ended. containerd pulls its image by itself, and so without a sync.
func stoppedSandbox(t *testing.T, w *containerdtest.Env) string {
	t.Helper()
	runtime, _ := connect(t, w.Daemon)
	id, err := runtime.RunPodSandbox(t.Context(), sandbox(w, "old"), "")
	if err == nil {
		err = runtime.StopPodSandbox(t.Context(), id)
	}
	if err != nil {
		t.Fatal(err)
	}
	return id
}

func startAgain(t *testing.T, w *containerdtest.Env) {
	t.Helper()
	w.Daemon.Close()
	var err error
	if w.Daemon, err = containerd.Start(t.Context(), w.Config); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(w.Daemon.Close)
}

func TestStartRepairsAnImageThatDidNotReachTheDisk(t *testing.T) {
	for name, damage := range map[string]func(file string) error{
		"empty":   func(file string) error { return os.Truncate(file, 0) },
		"missing": os.Remove,
		"allocated but not written": func(file string) error {
			f, err := os.Create(file)
			if err != nil {
				return err
			}
			return errors.Join(unix.Fallocate(int(f.Fd()), 0, 0, 200), f.Close())
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := containerdtest.Start(t)
			stoppedSandbox(t, w)
			if err := damage(pauseFile(t, w)); err != nil {
				t.Fatal(err)
			}
			startAgain(t, w)
			runtime, image := connect(t, w.Daemon)
			runPause(t, w, runtime, image, "new")
		})
	}
}

func TestStartKeepsWholeImagesAndRemovesOnlyItsOwnEmptyResults(t *testing.T) {
	w := containerdtest.Start(t)
	id := stoppedSandbox(t, w)
	const dir = "/var/lib/cni/results/" // of this mount namespace
	own, foreign := dir+"cni-loopback-"+id+"-lo", dir+"cni-loopback-0123-lo"
	if err := errors.Join(os.MkdirAll(dir, 0o700), os.WriteFile(own, nil, 0o600),
		os.WriteFile(foreign, nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	startAgain(t, w)
	if _, err := os.Stat(own); err == nil {
		t.Error("the empty result is left")
	}
	if err := os.Remove(foreign); err != nil {
		t.Errorf("the result of another runtime: %v", err)
	}
	runtime, _ := connect(t, w.Daemon)
	if _, err := runtime.PodSandboxStatus(t.Context(), id, false); err != nil {
		t.Errorf("the sandbox with a whole image: %v", err)
	}
}

func TestUnpackingAgainRepairsAnImageThatWasDamagedLater(t *testing.T) {
	w := containerdtest.Start(t)
	runtime, image := connect(t, w.Daemon)
	if _, err := image.PullImage(t.Context(), &cri.ImageSpec{Image: images.PauseImage}, nil, nil); err != nil {
		t.Fatal(err)
	}
	old, _ := runPause(t, w, runtime, image, "old")
	if err := errors.Join(runtime.StopPodSandbox(t.Context(), old), os.Truncate(pauseFile(t, w), 10)); err != nil {
		t.Fatal(err)
	}
	loaded, err := w.Store.List()
	if err != nil {
		t.Fatal(err)
	}
	loader := unpack.Loader{Store: w.Store, Runtime: image, RemoveCorruptImages: w.Daemon.RemoveCorruptImages, Log: w.Log,
		OnLoad: func([]string) {}}
	loader.UnpackPushed(t.Context(), loaded[0])
	if present, err := image.ListImages(t.Context(), nil); err != nil || len(present) != 1 {
		t.Errorf("the images are %v (%v), want the pause image", present, err)
	}
	runPause(t, w, runtime, image, "new")
}
