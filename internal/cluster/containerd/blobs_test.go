//go:build linux

package containerd_test

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/containerd/containerd/api/services/content/v1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"

	"minato/test/kit/containerdtest"
	"minato/test/kit/testenv"
)

// download does what a pull does with a blob, up to its last byte or up to its commit.
func download(t *testing.T, w *containerdtest.Env, digest string, data []byte, last content.WriteAction) {
	t.Helper()
	conn, err := grpc.NewClient("unix://"+w.Config.Socket(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	ctx, cancel := context.WithCancel(metadata.AppendToOutgoingContext(t.Context(), "containerd-namespace", "k8s.io",
		"containerd-lease", "pull"))
	defer cancel()
	stream, err := content.NewContentClient(conn).Write(ctx)
	if err == nil {
		err = stream.Send(&content.WriteContentRequest{Action: last, Ref: "layer-" + digest, Total: int64(len(data)),
			Expected: digest, Data: data})
	}
	if err == nil {
		_, err = stream.Recv()
	}
	if err != nil {
		t.Fatal(err)
	}
}

func TestAPullThatAPowerCutEndedIsRepeated(t *testing.T) {
	for name, tt := range map[string]struct {
		last   content.WriteAction
		files  string
		damage func(file string) error
	}{
		"the name of a blob was not written": {content.WriteAction_COMMIT, "blobs/sha256/*", os.Remove},
		"the bytes of a download were not written": {content.WriteAction_WRITE, "ingest/*/data", func(file string) error {
			data, _ := os.ReadFile(file)
			return os.WriteFile(file, make([]byte, len(data)), 0o644)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			w := containerdtest.Start(t)
			if out, err := exec.Command(testenv.RequireBinary(t, "ctr"), "--address", w.Config.Socket(), "--namespace", "k8s.io",
				"leases", "create", "--id", "pull").CombinedOutput(); err != nil {
				t.Fatalf("%v: %s", err, out)
			}
			blobs, _ := filepath.Glob(filepath.Join(w.Config.Dir, "../images/blobs/sha256/*")) // of the pause image
			for _, file := range blobs {
				data, err := os.ReadFile(file)
				if err != nil {
					t.Fatal(err)
				}
				download(t, w, "sha256:"+filepath.Base(file), data, tt.last)
			}
			if err := w.Daemon.Stop(t.Context()); err != nil {
				t.Fatal(err)
			}
			files, _ := filepath.Glob(filepath.Join(w.Config.Dir, "root/*.content", tt.files))
			if len(files) < 3 {
				t.Fatalf("found %q, want a manifest, a configuration and a layer", files)
			}
			for _, file := range files {
				if err := tt.damage(file); err != nil {
					t.Fatal(err)
				}
			}
			startAgain(t, w)
			runtime, image := connect(t, w.Daemon)
			runPause(t, w, runtime, image, "new")
		})
	}
}
