//go:build linux

package walkthrough

import (
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"minato/test/kit/poll"
	"minato/test/kit/testenv"
	"minato/test/kit/world"
)

// versionOf is an image with a version, which its containers log.
func versionOf(t *testing.T, image v1.Image, version string) v1.Image {
	t.Helper()
	config, err := image.ConfigFile()
	if err != nil {
		t.Fatal(err)
	}
	changed := *config.Config.DeepCopy()
	changed.Entrypoint, changed.Cmd = nil, []string{"sh", "-c", "echo version " + version + "; exec sleep infinity"}
	if image, err = mutate.Config(image, changed); err != nil {
		t.Fatal(err)
	}
	return image
}

// dockerSave writes images by their names, as `docker save` does.
func dockerSave(t *testing.T, images map[string]v1.Image) string {
	t.Helper()
	tags := map[name.Tag]v1.Image{}
	for ref, image := range images {
		tag, err := name.NewTag(ref)
		if err != nil {
			t.Fatal(err)
		}
		tags[tag] = image
	}
	file := filepath.Join(t.TempDir(), "docker.tar")
	if err := tarball.MultiWriteToFile(file, tags); err != nil {
		t.Fatal(err)
	}
	return file
}

// ociArchive writes images by their names into the tar of an OCI layout, as buildx does.
func ociArchive(t *testing.T, images map[string]v1.Image) string {
	t.Helper()
	dir := t.TempDir()
	path, err := layout.Write(dir, empty.Index)
	if err != nil {
		t.Fatal(err)
	}
	for ref, image := range images {
		if err := path.AppendImage(image,
			layout.WithAnnotations(map[string]string{"io.containerd.image.name": ref})); err != nil {
			t.Fatal(err)
		}
	}
	file := filepath.Join(t.TempDir(), "oci.tar")
	if out, err := exec.Command("tar", "--create", "--file", file, "--directory", dir, ".").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	return file
}

// devDaemonSet runs an image on every node.
const devDaemonSet = `---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: %[1]s}
spec:
  selector: {matchLabels: {app: %[1]s}}
  template:
    metadata: {labels: {app: %[1]s, of: dev}}
    spec:
      terminationGracePeriodSeconds: 0
      containers: [{name: main, image: %[2]q, imagePullPolicy: %[3]s}]
`

// Whoever develops an image builds it again under the same name, loads it and restarts the rollout.
func TestAnImageThatIsLoadedAgainIsUsed(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	w := world.Start(t, world.Config{Up: []string{"--nodes", "2"}})
	base, err := tarball.ImageFromPath(busybox(t), nil)
	if err != nil {
		t.Fatal(err)
	}
	var yaml string
	var names []string
	for _, pod := range []struct{ name, image, policy string }{
		{"usual", "dev:1", "IfNotPresent"}, {"never", "dev:1", "Never"}, {"always", "dev:1", "Always"},
		{"full-name", "docker.io/library/dev:1", "Never"}, {"second-name", "registry.example.com/team/dev", "IfNotPresent"},
	} {
		names = append(names, pod.name)
		yaml += fmt.Sprintf(devDaemonSet, pod.name, pod.image, pod.policy)
	}
	file := filepath.Join(t.TempDir(), "dev.yaml")
	if err := os.WriteFile(file, []byte(yaml), 0o600); err != nil {
		t.Fatal(err)
	}
	w.Kubectl(t, "apply", "-f", file) // before there is an image: pods wait for it, whatever their policy is
	poll.OKWithin(t, podTime, func() error {
		out := w.Kubectl(t, "get", "pods", "-l", "app=never", "-o",
			"jsonpath={.items[*].status.containerStatuses[0].state.waiting.reason}")
		if out != "ErrImageNeverPull ErrImageNeverPull" {
			return fmt.Errorf("the pods wait for %q", out)
		}
		return nil
	})
	for version, archive := range []func(*testing.T, map[string]v1.Image) string{dockerSave, dockerSave, ociArchive} {
		image := versionOf(t, base, fmt.Sprint(version))
		loaded := archive(t, map[string]v1.Image{"dev:1": image, "registry.example.com/team/dev:latest": image,
			"dev:2": versionOf(t, base, "other")})
		if r := w.Verb("image", "load", loaded); r.Err != nil || strings.Count(r.Stdout, "loaded ") != 3 {
			t.Fatalf("%v\n%s", r.Err, r.Output())
		}
		if version > 0 {
			w.Kubectl(t, append([]string{"rollout", "restart", "daemonset"}, names...)...)
		}
		for _, ds := range names {
			w.Kubectl(t, "rollout", "status", "daemonset", ds, "--timeout=50s")
		}
		logs := w.Kubectl(t, "logs", "--selector", "of=dev", "--prefix", "--max-log-requests=100")
		if want := 2 * len(names); strings.Count(logs, fmt.Sprintf("] version %d\n", version)) != want ||
			strings.Count(logs, "\n") != want {
			t.Errorf("want %d pods of version %d, got\n%s", want, version, logs)
		}
	}
}

func TestAnImageIsPushedToTheRegistryOfTheInstance(t *testing.T) {
	t.Parallel()
	w := world.Start(t, world.Config{Up: []string{"--nodes", "1", "--registry-port", "5001"}})
	base, err := tarball.ImageFromPath(busybox(t), nil)
	if err != nil {
		t.Fatal(err)
	}
	hosting := w.Kubectl(t, "get", "configmap", "local-registry-hosting", "-n", "kube-public", "-o",
		`jsonpath={.data.localRegistryHosting\.v1}`)
	if hosting != "host: \"localhost:5001\"\n" {
		t.Errorf("development tools read %q", hosting)
	}
	ref, err := name.ParseReference("localhost:5001/team/dev:1")
	if err != nil {
		t.Fatal(err)
	}
	w.Kubectl(t, "create", "deployment", "dev", "--image="+ref.String())
	for _, version := range []string{"one", "two"} {
		if err := remote.Write(ref, versionOf(t, base, version),
			remote.WithTransport(&http.Transport{DialContext: w.Host.DialContext})); err != nil {
			t.Fatal(err)
		}
		w.Kubectl(t, "set", "env", "deployment", "dev", "VERSION="+version) // `rollout restart` works only once a second
		w.Kubectl(t, "rollout", "status", "deployment", "dev", "--timeout=50s")
		pod := w.Kubectl(t, "get", "pods", "-l", "app=dev", "-o",
			`jsonpath={.items[?(@.spec.containers[0].env[0].value=="`+version+`")].metadata.name}`)
		if logs := w.Kubectl(t, "logs", pod); logs != "version "+version+"\n" {
			t.Errorf("the newest pod logs %q, want version %s", logs, version)
		}
	}
}
