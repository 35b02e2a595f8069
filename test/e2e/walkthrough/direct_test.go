//go:build linux

package walkthrough

import (
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"minato/internal/sys/netns"
	"minato/test/kit/directreturn"
	"minato/test/kit/poll"
	"minato/test/kit/testenv"
	"minato/test/kit/world"
)

func startSpreading(t *testing.T) (*world.World, *directreturn.Cluster) {
	w := world.Start(t, world.Config{Images: []string{directreturn.Image}, Up: []string{"--ip-family", "dual"}})
	c := &directreturn.Cluster{Kubectl: w.Kubectl, Write: manifestWriter(t), Bridge: "br0",
		Switch: netns.FromPath(filepath.Join(netns.Dir, w.Name+"-lan")),
		Node:   func(name string) (netns.NS, string) { return w.NodeNetns(name), "p-" + name }}
	c.Start(t)
	return w, c
}

func TestDirectServerReturnLosesNoConnection(t *testing.T) {
	testenv.SkipIfShort(t)
	w, c := startSpreading(t)
	minato := commandsOf(t, w)
	c.ExpectNoLoss(t, "the annotation, scaling, a rolling update and a new process", func() {
		c.Annotate(t, true)
		c.ScaleAndUpdate(t)
		minato("up --detach --replace")
	})
	c.ExpectShares(t)
	c.CompareThroughput(t)
	c.KillAnnouncer(t, func(node string) { minato("node kill " + node) },
		func(node string) { minato("node start " + node) })
	minato("diff")
}

const onlyFromRange = `
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: web}
spec: {podSelector: {}, ingress: [{from: [{ipBlock: {cidr: %s}}]}]}`

func TestDirectServerReturnWithPoliciesAndADrainTimeout(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	w, c := startSpreading(t)
	c.Annotate(t, true)
	c.AwaitPods(t, 2)
	client := c.Clients[0]
	for _, node := range []string{"node1", "node3"} { // with a pod, and without one
		if r := w.OnNode(node, "curl", "-sf", "-m", "20", client.To.String()); r.Err != nil {
			t.Errorf("from %s: %v", node, r.Err)
		}
	}

	w.Kubectl(t, "annotate", "service", "web", "minato.io/drain-timeout=0s")
	var idle []*directreturn.Conn
	for i := range 40 {
		idle = append(idle, c.Clients[i%2].MustDial(t))
	}
	c.Scale(t, 1, 0, 1)
	for _, conn := range idle {
		if strings.HasPrefix(conn.Pod, "node1") {
			conn.ExpectLarge(t)
		} else if _, err := io.ReadAll(conn); !errors.Is(err, syscall.ECONNRESET) {
			t.Fatalf("%s: %v, want a reset", conn.Pod, err)
		}
	}

	w.Kubectl(t, "apply", "-f", c.Write(fmt.Sprintf(onlyFromRange, "172.30.0.0/24, except: [172.30.0.8/32]")))
	poll.OKWithin(t, netTime, func() error {
		for range 20 {
			if conn, err := client.Dial(100 * time.Millisecond); err == nil {
				conn.Close()
				return fmt.Errorf("%s admits the client", conn.Pod)
			}
		}
		return nil
	})
	w.Kubectl(t, "apply", "-f", c.Write(fmt.Sprintf(onlyFromRange, "172.30.0.8/32")))
	c.Clients = c.Clients[:1]
	c.AwaitPods(t, 2)
}
