//go:build linux

package walkthrough

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"minato/test/kit/poll"
	"minato/test/kit/world"
)

// Persistent volumes keep their data as long as their claims exist, whatever becomes of the pods, the nodes and minato.
func TestPersistentVolumesKeepTheirData(t *testing.T) {
	t.Parallel()
	manifest, err := filepath.Abs("testdata/database.yaml")
	if err != nil {
		t.Fatal(err)
	}
	w := world.Start(t, world.Config{Images: []string{"redis:3.2"}})
	w.Kubectl(t, "apply", "-f", manifest)
	d := database{w}
	d.ready(t)
	for _, pod := range []string{"db-0", "db-1"} {
		wantText(t, d.redis(t, pod, "set", "name", pod), "OK")
	}
	t.Run("PodsOfAllNodesShareAVolume", d.shared)
	t.Run("ThePodIsDeleted", func(t *testing.T) {
		w.Kubectl(t, "delete", "pod", "db-0")
		d.keeps(t)
	})
	t.Run("TheNodeIsStopped", func(t *testing.T) {
		node := w.Kubectl(t, "get", "pod", "db-0", "-o", "jsonpath={.spec.nodeName}")
		for _, verb := range []string{"stop", "start"} {
			if r := w.Verb("node", verb, node); r.Err != nil {
				t.Fatalf("%v\n%s", r.Err, r.Output())
			}
		}
		d.keeps(t)
	})
	t.Run("MinatoIsReplaced", func(t *testing.T) { d.again(t, []string{"up", "--detach", "--replace"}) })
	t.Run("TheClusterIsStopped", func(t *testing.T) { d.again(t, []string{"down"}, []string{"up", "--detach"}) })
	t.Run("ABackupSaysThatTheDataIsMissing", func(t *testing.T) {
		r := w.Verb("backup", filepath.Join(t.TempDir(), "backup"))
		wantText(t, r.Output(), "the data of 4 persistent volumes is not in the backup")
	})
	t.Run("WithItsClaimTheDataGoes", d.deleted)
}

type database struct{ w *world.World }

func (d database) ready(t *testing.T) {
	t.Helper()
	for _, what := range []string{"statefulset/db", "daemonset/writer"} {
		d.w.Kubectl(t, "rollout", "status", what, "--timeout=55s")
	}
	d.w.Kubectl(t, "wait", "--for=condition=Ready", "pod/reader", "--timeout=55s")
}

func (d database) redis(t *testing.T, pod string, command ...string) string {
	t.Helper()
	return d.w.Kubectl(t, append([]string{"exec", pod, "--", "redis-cli"}, command...)...)
}

// keeps waits until every pod has its own data again.
func (d database) keeps(t *testing.T) {
	t.Helper()
	poll.OKWithin(t, podTime, func() error {
		for _, pod := range []string{"db-0", "db-1"} {
			r := d.w.Verb("kubectl", "exec", pod, "--", "redis-cli", "get", "name")
			if r.Err != nil || strings.TrimSpace(r.Stdout) != pod {
				return fmt.Errorf("%s has %s", pod, r.Output())
			}
		}
		return nil
	})
}

func (d database) again(t *testing.T, verbs ...[]string) {
	t.Helper()
	for _, verb := range verbs {
		if r := d.w.Verb(verb...); r.Err != nil {
			t.Fatalf("%v\n%s", r.Err, r.Output())
		}
	}
	d.keeps(t)
}

func (d database) shared(t *testing.T) {
	wantText(t, d.w.Kubectl(t, "exec", "reader", "--", "ls", "/shared"), "node1\n", "node2\n", "node3\n")
	wantText(t, d.w.Kubectl(t, "exec", "reader", "--", "sh", "-c", "touch /shared/x 2>&1; touch /scratch/x && echo done"),
		"Read-only file system", "done")
}

// deleted deletes a StatefulSet whose claims go with it, and all other claims.
func (d database) deleted(t *testing.T) {
	volumes := filepath.Join(d.w.StateDir, "volumes")
	if entries, err := os.ReadDir(volumes); err != nil || len(entries) != 4 {
		t.Fatalf("the instance has the volumes %v (%v)", entries, err)
	}
	d.w.Kubectl(t, "delete", "statefulset/db", "daemonset/writer", "pod/reader", "pvc/shared")
	poll.OKWithin(t, podTime, func() error {
		if entries, err := os.ReadDir(volumes); err != nil || len(entries) > 0 {
			return fmt.Errorf("the instance still has the volumes %v (%v)", entries, err)
		}
		return nil
	})
}
