//go:build linux

package instance

import (
	"flag"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"minato/test/kit/testenv"
	"minato/test/kit/world"
)

// The window must be a multiple of 5 minutes, because the status of nodes and the compaction write that often.
var idleWindow = flag.Duration("idle.window", 15*time.Minute, "how long BenchmarkIdleWrites measures")

const idleObjects = `
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec:
  containers:
  - name: web
    image: nginx
    imagePullPolicy: IfNotPresent
    readinessProbe: {tcpSocket: {port: 80}, periodSeconds: 1}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: LoadBalancer, selector: {app: web}, ports: [{port: 8080, targetPort: 80}]}
`

// BenchmarkIdleWrites reports how much reaches the disk of an idle instance with three nodes, a pod with a probe and a
// LoadBalancer. The state folder has an ext4 file system of its own, whose journal counts too.
func BenchmarkIdleWrites(b *testing.B) {
	disk, temp := mountDisk(b), os.TempDir()
	b.Setenv("TMPDIR", disk)
	w := world.Start(b, world.Config{})
	b.Setenv("TMPDIR", temp)
	w.LoadImages(b, "nginx")
	apply(b, w, idleObjects)
	w.Kubectl(b, "wait", "pod/web", "--for=condition=Ready", "--timeout=60s")
	w.Kubectl(b, "wait", "service/web", "--for=jsonpath={.status.loadBalancer.ingress[0].ip}", "--timeout=60s")
	time.Sleep(min(time.Minute, *idleWindow)) // for the writes that follow a start

	before, began := bytesWritten(b, disk), time.Now()
	time.Sleep(*idleWindow)
	b.ReportMetric(float64(bytesWritten(b, disk)-before)/time.Since(began).Seconds(), "written-B/s")
	b.ReportMetric(0, "ns/op")

	err := filepath.WalkDir(w.StateDir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if info, err := entry.Info(); err == nil && info.ModTime().After(began) {
			b.Log("changed:", strings.TrimPrefix(path, w.StateDir))
		}
		return nil
	})
	if err != nil {
		b.Error(err)
	}
	if r := w.Verb("status"); r.Err != nil {
		b.Errorf("status: %v\n%s", r.Err, r.Output())
	}
}

// mountDisk mounts a new loop device until the benchmark ends.
func mountDisk(b *testing.B) string {
	testenv.RequirePrivileges(b)
	run := func(argv ...string) {
		if out, err := exec.Command(argv[0], argv[1:]...).CombinedOutput(); err != nil {
			b.Fatalf("%v: %v\n%s", argv, err, out)
		}
	}
	dir, err := os.MkdirTemp("", "disk") // b.TempDir is too long for the path of a socket
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { os.Remove(dir) })
	image := filepath.Join(b.TempDir(), "disk")
	// By default, the kernel finishes formatting in the background, and these writes would count.
	run("mkfs.ext4", "-q", "-b", "4096", "-E", "lazy_itable_init=0,lazy_journal_init=0", image, "4G")
	run("mount", "-o", "loop", image, dir)
	b.Cleanup(func() { run("umount", "--lazy", dir) })
	return dir
}

// bytesWritten flushes the file system of a folder, and returns how much was written to its device so far.
func bytesWritten(b *testing.B, dir string) int64 {
	f, err := os.Open(dir)
	if err != nil {
		b.Fatal(err)
	}
	defer f.Close()
	if err := unix.Syncfs(int(f.Fd())); err != nil {
		b.Fatal(err)
	}
	var stat unix.Stat_t
	if err := unix.Stat(dir, &stat); err != nil {
		b.Fatal(err)
	}
	counters, err := os.ReadFile(fmt.Sprintf("/sys/dev/block/%d:%d/stat", unix.Major(stat.Dev), unix.Minor(stat.Dev)))
	if err != nil {
		b.Fatal(err)
	}
	sectors, err := strconv.ParseInt(strings.Fields(string(counters))[6], 10, 64)
	if err != nil {
		b.Fatal(err)
	}
	return sectors * 512
}
