package cutover

import (
	"fmt"
	"testing"
	"testing/synctest"

	"minato/internal/migrate/preflight"
	"minato/test/kit/testenv"
)

// everyPair has the directions of the run that is killed, and of the next one.
var everyPair = [][2]Direction{{Switch, Switch}, {Revert, Revert}, {Switch, Revert}, {Revert, Switch}}

type readState func() map[string]string

// interrupt kills a run before each of its writes in turn. Then the same command, or the opposite one, must reach the
// state that it reaches without the interruption. The world checks meanwhile that traffic would flow.
func interrupt(t *testing.T, pairs [][2]Direction, minWrites int, start func(*testing.T) (*world, readState)) {
	t.Parallel()
	want := map[Direction]map[string]string{}
	synctest.Test(t, func(t *testing.T) {
		w, state := start(t)
		for _, d := range []Direction{Switch, Revert} {
			w.run(d)
			want[d] = state()
		}
	})
	for _, runs := range pairs {
		write := 0
		for killed := true; killed && !t.Failed(); write += testenv.InterruptionStride() {
			bubble(t, fmt.Sprint(runs, write), func(t *testing.T) {
				w, state := start(t)
				if runs[0] == Revert {
					w.run(Switch)
				}
				killed = w.killedAt(runs[0], write)
				w.run(runs[1])
				same(t, w, want[runs[1]], state())
			})
		}
		if write < minWrites && !t.Failed() {
			t.Errorf("%s makes only %d writes", runs[0], write)
		}
	}
}

func TestAnInterruptionAtEveryStep(t *testing.T) {
	for _, c := range []struct {
		layout    string
		component preflight.Component
		pairs     [][2]Direction
	}{
		{"plain", preflight.Proxy, everyPair}, {"plain", preflight.DNS, everyPair},
		{"CoreDNS's chart", preflight.DNS, everyPair},
		{"moved to the agents by hand", preflight.DNS, everyPair[:3]},
		{"with a pool", preflight.Proxy, [][2]Direction{everyPair[1], everyPair[3]}},
	} {
		t.Run(c.layout+" "+string(c.component), func(t *testing.T) {
			interrupt(t, c.pairs, 8, func(t *testing.T) (*world, readState) {
				w := newWorld(t, layouts[c.layout]...)
				w.components = []preflight.Component{c.component}
				return w, w.state
			})
		})
	}
}

func TestAnInterruptionAtEveryStepOfAnIngressMove(t *testing.T) {
	interrupt(t, everyPair, 12, func(t *testing.T) (*world, readState) {
		e := newEdge(t)
		return e.world, e.state
	})
}

func TestAnInterruptionAtEveryStepOfALoadBalancerMove(t *testing.T) {
	interrupt(t, everyPair, 12, func(t *testing.T) (*world, readState) {
		r := newRack(t, racks["frr-k8s"]...)
		return r.world, r.state
	})
}
