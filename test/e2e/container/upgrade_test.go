//go:build linux

package container_test

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"minato/internal/sys/netns"
	"minato/test/kit/netnstest"
	"minato/test/kit/previous"
)

// The earlier releases had no image, so their program runs below a shell.
func TestTheImageOpensTheStateOfThePreviousRelease(t *testing.T) {
	earlier := previous.Minato(t)
	e := newEngine(t)
	c := e.create(t)
	netnstest.Run(t, netns.NS{}, "install", earlier, filepath.Join(c.dir, "root/usr/bin/minato"))
	c.spec.Process.Args = []string{"sh", "-c", "minato up --detach --nodes 2 && sleep 3600"}
	c.up(t)
	// The first release has no persistent volumes, and pulls loaded images from its own store.
	deploy(t, c, "s/Never/IfNotPresent/",
		"s|persistentVolumeClaim: .*}}|hostPath: {path: /var/lib/minato/SITE, type: DirectoryOrCreate}}|")
	c.await(t, `for n in `+strings.Join(namespaces, " ")+`; do kubectl -n $n exec deploy/web -- cat /data/index.html
		done >/var/lib/minato/pages; grep -c '^written by web-' /var/lib/minato/pages`, "2")
	c.run(t, "", objects+" >/var/lib/minato/objects; test -s /var/lib/minato/objects; minato down", "")
	c.signal(t, syscall.SIGKILL)

	c = e.create(t)
	c.up(t)
	before, err := os.ReadFile(filepath.Join(e.volume, "pages"))
	if now := pages(t, c); err != nil || now != string(before) {
		t.Errorf("the pages were %q, and are %q: %v", before, now, err)
	}
	c.run(t, "", objects+" | comm -13 - /var/lib/minato/objects >lost; cat lost; test ! -s lost", "")
	c.await(t, "minato status", "")
}
