//go:build linux

// Package release_test uses a release as people do, on whole Debian systems with systemd. `make test-vm` runs it, and
// MINATO_RELEASE names the folder of the release.
package release_test

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"minato/test/kit/guest"
	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
	"minato/test/kit/testenv"
)

var (
	amd64 = []guest.System{guest.Debian12, guest.Debian13}
	all   = []guest.System{guest.Debian12, guest.Debian13, guest.Debian12Arm}
)

// machine is a guest on which the user has installed the package.
type machine struct {
	*guest.Guest
}

// step is a part of a test. It needs the state that the steps before it have left.
type step struct {
	name string
	run  func(*testing.T, machine)
}

// onEach takes a fresh machine of each system through the steps, up to the first one that fails.
func onEach(t *testing.T, systems []guest.System, images []string, steps ...step) {
	release(t)
	for _, s := range systems {
		t.Run(s.Name, func(t *testing.T) {
			files := s.Images(t, images...)
			files["minato.deb"] = released(t, "minato-linux-"+s.Arch+".deb")
			files["minato-agent"] = released(t, "minato-agent-linux-"+s.Arch)
			m := machine{guest.Boot(t, s, files)}
			m.serveOutside(t)
			t.Log(m.Run(t, "uname -srm; containerd --version; systemctl --version | sed -n 1p"))
			m.Run(t, "sudo dpkg --install /mnt/minato.deb")
			m.take(t, steps)
		})
	}
}

func (m machine) take(t *testing.T, steps []step) {
	for _, step := range steps {
		if !t.Run(step.name, func(t *testing.T) { step.run(t, m) }) {
			return
		}
	}
}

// release returns the folder of `make release`. Tests call it first, so a plain `go test` downloads and boots nothing.
func release(t *testing.T) string {
	t.Helper()
	testenv.SkipIfShort(t)
	testenv.RequireMake(t)
	return cmp.Or(os.Getenv("MINATO_RELEASE"), "../../../bin/release")
}

func released(t *testing.T, name string) string {
	t.Helper()
	file := filepath.Join(release(t), name)
	if _, err := os.Stat(file); err != nil {
		t.Fatalf("MINATO_RELEASE is not the folder of a release: %v", err)
	}
	return file
}

// outside is a web server on the router, which answers "outside".
const outside = "http://" + guest.RouterName

func (m machine) serveOutside(t *testing.T) {
	t.Helper()
	l, err := m.LAN.Listen(context.Background(), "tcp", ":80")
	if err != nil {
		t.Fatal(err)
	}
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, "outside\n") // the client notices
	})}
	go func() { _ = server.Serve(l) }() // ends with Close
	t.Cleanup(func() { server.Close() })
}

const loadImages = "for image in /mnt/*.tar; do minato image load $image; done"

// create creates the objects of a file in testdata.
func (m machine) create(t *testing.T, name string) {
	t.Helper()
	text, err := os.ReadFile(filepath.Join("testdata", name))
	if err != nil {
		t.Fatal(err)
	}
	m.Run(t, "k create --validate=false -f - <<'END'\n"+string(text)+"END")
}

// fetch gets a page from another computer on the LAN.
func (m machine) fetch(address, want string) error {
	page, err := netnstest.TryRun(m.LAN, "curl", "-sS", "--noproxy", "*", "--max-time", "10", "http://"+address)
	if err != nil || !strings.Contains(page, want) {
		return fmt.Errorf("%s answers %q, %v; want %q", address, page, err, want)
	}
	return nil
}

func (m machine) awaitPage(t *testing.T, want string, addresses ...string) {
	t.Helper()
	for _, address := range addresses {
		poll.OKWithin(t, guest.Patience/2, func() error { return m.fetch(address, want) })
	}
}

// unchanged checks that a script prints the same before and after an action.
func (m machine) unchanged(t *testing.T, script string, action func()) {
	t.Helper()
	before := m.Run(t, script, `\S`)
	action()
	if after := m.Run(t, script); after != before {
		t.Errorf("%s\nprinted before:\n%s\nand after:\n%s", script, before, after)
	}
}
