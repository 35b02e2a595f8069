//go:build linux

package world

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"testing"

	"minato/internal/sys/netns"
	"minato/test/kit/netnstest"
	"minato/test/kit/testenv"
)

// ExistingVariable names the file of an Existing cluster. If it is set, Start uses this cluster, and no `minato up`.
const ExistingVariable = "MINATO_EXISTING_CLUSTER"

// Existing is a cluster that another test has started, with minato-agent on its nodes. The names and addresses must be
// those that the test requests, and the nodes must be able to get its images.
type Existing struct {
	Host, Internet string         // paths of the network namespaces
	Kubeconfig     string         // with all rights
	Nodes          map[string]int // the first process of each node
}

// attach makes a World of an existing cluster.
func attach(t testing.TB, file string) *World {
	t.Helper()
	e := &Existing{}
	text, err := os.ReadFile(file)
	if err == nil {
		err = json.Unmarshal(text, e)
	}
	if err != nil {
		t.Fatalf("read the existing cluster: %v", err)
	}
	minato := testenv.Minato(t)
	w := &World{
		Topology: &netnstest.Topology{Host: netns.FromPath(e.Host), Internet: netns.FromPath(e.Internet)},
		Internet: newInternet(t, netns.FromPath(e.Internet)),
		Existing: e,
		Minato:   minato,
		dir:      t.TempDir(),
	}
	w.StateDir = w.dir
	kubeconfig, err := os.ReadFile(e.Kubeconfig)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(w.Kubeconfig(), kubeconfig, 0o600); err != nil { // a copy, because tests change the context
		t.Fatal(err)
	}
	if err := w.writePrograms(); err != nil {
		t.Fatal(err)
	}
	return w
}

// enter is the command line that runs a program on a node.
func (e *Existing) enter(node string, argv []string) []string {
	return append([]string{"nsenter", "--all", "--target", strconv.Itoa(e.Nodes[node]), "--"}, argv...)
}

// runtimes are the sockets of the container runtimes of all nodes.
func (e *Existing) runtimes() []string {
	var all []string
	for _, pid := range e.Nodes {
		all = append(all, filepath.Join("/proc", fmt.Sprint(pid), "root/run/containerd/containerd.sock"))
	}
	return all
}
