//go:build linux

package world

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"minato/test/kit/netnstest"
	"minato/test/kit/testenv"
)

// Config says what differs from one world to another.
type Config struct {
	Up      []string                  // flags of `minato up`, beside those that keep it in its world
	Images  []string                  // to load
	Prepare func(*netnstest.Topology) // is called before `minato up`, for example to set a firewall
	IPv4    string                    // why the test is nothing for an instance without IPv4, if so
}

// World is one instance of minato, its host, and the internet behind it. Its methods may be used by several goroutines.
type World struct {
	*netnstest.Topology
	Internet *Internet
	Existing *Existing // nil for an instance of `minato up`
	Name     string    // of the instance
	Minato   string    // path of the program
	StateDir string
	dir      string // everything else: kubeconfig, programs for the shell
}

// upTime is how long an instance may take to come up on a busy machine.
const upTime = 2 * time.Minute

var serial atomic.Uint32

// namePrefix begins the names of the instances of tests; the process id follows.
const namePrefix = "wt"

// dirPrefix begins the names of their folders.
const dirPrefix = "minato-world-"

// Start brings up an instance with its images loaded. The world ends with the test, which fails if anything is left of
// it.
func Start(t testing.TB, c Config) *World {
	t.Helper()
	testenv.RequireContainers(t)
	if c.IPv4 != "" && OverIPv6() {
		t.Skip("not over IPv6 alone: " + c.IPv4)
	}
	if file := os.Getenv(ExistingVariable); file != "" {
		return attach(t, file)
	}
	minato := testenv.Minato(t)
	sweep(t, minato)
	// Not t.TempDir: a path with the test's name in it is too long for a socket.
	dir, err := os.MkdirTemp("", dirPrefix)
	if err != nil {
		t.Fatal(err)
	}
	outside := netnstest.New(t)
	if OverIPv6() || DualStack() && slices.Contains(c.Up, "--host") { // such a node has the machine's addresses
		joinOverIPv6(t, outside)
	}
	w := &World{
		Topology: outside,
		Internet: newInternet(t, outside.Internet),
		Name:     fmt.Sprintf("%s%d-%02d", namePrefix, os.Getpid(), serial.Add(1)),
		Minato:   minato,
		StateDir: filepath.Join(dir, "state"),
		dir:      dir,
	}
	if err := w.writePrograms(); err != nil {
		t.Fatal(err)
	}
	if c.Prepare != nil {
		c.Prepare(outside)
	}
	before, err := w.begin()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { w.end(t, before) })
	if family := os.Getenv(familyVariable); family != "" && !slices.Contains(c.Up, "--ip-family") {
		c.Up = append(c.Up, "--ip-family", family)
	}
	up := append([]string{"up", "--detach", "--kubeconfig", w.UserKubeconfig(), "--upstream-dns", netnstest.InternetAddr},
		c.Up...)
	started := time.Now()
	w.must(t, upTime, w.minato(up...)...)
	t.Logf("instance %s is up after %v", w.Name, time.Since(started).Round(10*time.Millisecond))
	w.LoadImages(t, c.Images...)
	return w
}

// LoadImages makes and loads images of package recipe.
func (w *World) LoadImages(t testing.TB, names ...string) {
	t.Helper()
	if len(names) == 0 {
		return
	}
	files := imageFiles(t, names...)
	for _, name := range names {
		w.must(t, upTime, w.minato("image", "load", files[name])...)
	}
}

// minato is the command line of a verb for this instance. The flags follow the verb, where `kubectl` wants them too.
func (w *World) minato(args ...string) []string {
	if w.Existing != nil {
		return append(append([]string{w.Minato}, args...), "--kubeconfig", w.Kubeconfig())
	}
	flags := []string{"--name", w.Name, "--state-dir", w.StateDir}
	if args[0] == "node" || args[0] == "image" {
		return append(append([]string{w.Minato, args[0], args[1]}, flags...), args[2:]...)
	}
	return append(append([]string{w.Minato, args[0]}, flags...), args[1:]...)
}

// Kubeconfig is the instance's own.
func (w *World) Kubeconfig() string { return filepath.Join(w.StateDir, "kubeconfig") }

// UserKubeconfig is the other one, in which the instance is one context of perhaps many.
func (w *World) UserKubeconfig() string { return filepath.Join(w.dir, "kubeconfig") }

// living counts the worlds of this process. Their instances share some folders, so only the last one that ends can tell
// whether such a folder was left.
var living struct {
	sync.Mutex
	count    int
	unused   []string // the shared folders that were there before the first of them
	deleting sync.WaitGroup
}

// begin returns the traces that are there before the instance.
func (w *World) begin() (traces, error) {
	living.Lock()
	defer living.Unlock()
	before, err := w.traces()
	if err != nil {
		return nil, err
	}
	if living.count++; living.count == 1 {
		living.unused = before[unused]
	}
	return before, nil
}

// end removes the instance and checks that nothing of it is left. What is left all the same is removed by force, so
// that one failure does not become the next test's.
func (w *World) end(t testing.TB, before traces) {
	if t.Failed() {
		w.report(t)
	}
	living.Lock()
	if living.count--; living.count == 0 { // the last world ends alone
		defer living.Unlock()
		living.deleting.Wait()
		before[unused] = living.unused
	} else {
		living.deleting.Add(1)
		defer living.deleting.Done()
		living.Unlock()
		before[unused] = shared
	}
	if r := w.run(upTime, w.minato("delete")...); r.Err != nil {
		t.Errorf("minato delete: %v\n%s", r.Err, r.Output())
	}
	after, err := w.traces()
	if err != nil {
		t.Error(err)
	}
	if left := after.since(before); left != "" {
		t.Errorf("minato delete has left traces:\n%s", left)
		w.scrub(t)
	}
	if err := os.RemoveAll(w.dir); err != nil {
		t.Error(err)
	}
}

// report logs what one wants to see of a failure.
func (w *World) report(t testing.TB) {
	for _, file := range []string{filepath.Join(w.StateDir, "minato.log"),
		filepath.Join(w.StateDir, "containerd", "containerd.log")} {
		content, err := os.ReadFile(file)
		if err != nil {
			t.Log(err)
			continue
		}
		lines := strings.Split(strings.TrimSpace(string(content)), "\n")
		t.Logf("end of %s:\n%s", file, strings.Join(lines[max(0, len(lines)-60):], "\n"))
	}
	for _, argv := range [][]string{
		w.minato("status", "-v"),
		w.minato("kubectl", "get", "node,pod,svc,endpointslice", "-A", "-o", "wide"),
		w.minato("kubectl", "get", "events", "-A", "--sort-by=.lastTimestamp"),
	} {
		r := w.run(30*time.Second, argv...)
		t.Logf("%s: %v\n%s", strings.Join(argv[1:], " "), r.Err, r.Output())
	}
}
