package drain

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"minato/internal/model"
)

// drainWorld has one Service, whose backends a, b and c run on nodes of the same names. Its own node is c.
type drainWorld struct {
	base, view *model.Snapshot
	service    model.Service
	peers      []model.Peer
	drains     *Timers
	held       bool
	protocol   model.Protocol // of the backends
	via        model.Frontend // of the connections
}

func drainBackend(name string) netip.AddrPort {
	return netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 0, 0, name[0]}), 5432)
}

func newDrainWorld() *drainWorld {
	w := &drainWorld{base: model.EmptySnapshot(), view: model.EmptySnapshot(), drains: NewTimers(false),
		protocol: model.TCP, service: model.Service{
			Name:      model.ServiceName{Namespace: "shop", Name: "db"},
			Frontends: []model.Frontend{{Addr: netip.MustParseAddrPort("10.96.0.1:80"), Protocol: model.TCP}},
			Slices:    []*model.BackendSlice{{}}}}
	for _, node := range []string{"a", "b", "c"} {
		w.do(node + ":Ready")
	}
	return w
}

// do makes one change: NAME=STATE of a backend, NAME:STATE of a Node, NAME~STATE of its heartbeats, or a setting.
func (w *drainWorld) do(word string) {
	name, state := word[:1], word[2:]
	switch timeout, err := time.ParseDuration(word); {
	case err == nil:
		w.service.DrainTimeout = &timeout
	case word == "unannotated":
		w.service.DrainTimeout = nil
	case word == "exposed":
		w.service.Frontends = append(slices.Clip(w.service.Frontends), w.via)
		w.service.ExternalTrafficPolicy = model.Local
	case word == "local":
		w.service.InternalTrafficPolicy = model.Local
	case word == "restart", word == "keep":
		w.drains = NewTimers(word == "keep")
		w.view = model.EmptySnapshot()
	case word == "held", word == "programmed":
		w.held = word == "held"
	case word[1:] == ":deleted":
		w.base = w.base.Edit(func(e *model.Editor) { e.DeleteNode(name) })
		w.peers = slices.DeleteFunc(slices.Clone(w.peers), func(p model.Peer) bool { return p.NodeName == name })
	case word[1] == ':':
		w.base = w.base.Edit(func(e *model.Editor) { e.SetNode(&model.Node{Name: name, ReadyUnknown: state == "Unknown"}) })
	case word[1] == '~':
		states := map[string]model.PeerState{"silent": model.PeerDead, "stopped": model.PeerStopped}
		w.peers = append(slices.DeleteFunc(slices.Clone(w.peers), func(p model.Peer) bool { return p.NodeName == name }),
			model.Peer{NodeName: name, State: states[state], Unheard: state == "unheard"})
	case word[1] == '=':
		b := model.Backend{Addr: drainBackend(name), Protocol: w.protocol, NodeName: name,
			Hints: &model.Hints{Nodes: []string{name}},
			Ready: state == "ready" || state == "reused", Serving: state != "unready", Terminating: state == "terminating"}
		all := slices.DeleteFunc(slices.Clone(w.service.Slices[0].Backends), func(o model.Backend) bool {
			return o.Addr == b.Addr
		})
		if state == "reused" {
			b.NodeName = "b"
		}
		if state != "removed" {
			all = append(all, b)
		}
		w.service.Slices = []*model.BackendSlice{{Backends: all}}
	default:
		panic("unknown change " + word)
	}
}

func admitAll(string) bool { return true }

// play makes the changes "SECOND CHANGE..., SECOND CHANGE...", and sweeps whenever Next says so. It returns which of
// the connections to the first backends have ended, and the number of sweeps.
func (w *drainWorld) play(script string, through model.ServiceName) (ended string, sweeps int) {
	var open []model.Backend
	steps := strings.Split(script, ", ")
	for second := range 200 {
		now := time.Unix(int64(second), 0)
		if len(steps) > 0 && strings.HasPrefix(steps[0], fmt.Sprint(second, " ")) {
			for _, word := range strings.Fields(steps[0])[1:] {
				w.do(word)
			}
			steps = steps[1:]
			w.publish(now)
		}
		if second == 0 {
			open = slices.Clone(w.service.Slices[0].Backends)
		}
		now = now.Add(time.Millisecond)
		if next := w.drains.NextDeadline(); next.IsZero() || next.After(now) {
			continue
		}
		due := w.drains.DueServices(now, func(model.ServiceName) bool { return w.held }, admitAll)
		sweeps += min(len(due), 1)
		open = slices.DeleteFunc(open, func(b model.Backend) bool {
			e := w.drains.ScheduledClose(model.Connection{Service: through, ServiceFrontend: w.via, BackendKey: b.Key()})
			if due[through] == nil || !e.IsDue(now) {
				return false
			}
			ended += fmt.Sprintf(" %s at %d: %s", b.NodeName, second, e.Reason)
			return true
		})
		w.drains.MarkSwept(due, now)
	}
	return strings.TrimSpace(ended), sweeps
}

// publish adds the Gateways of two TCPRoutes. The second one also names a Service that always has backend a.
func (w *drainWorld) publish(now time.Time) {
	s := w.service
	other := &model.Service{Name: model.ServiceName{Namespace: "shop", Name: "other"},
		Slices: []*model.BackendSlice{{Backends: []model.Backend{
			{Addr: drainBackend("a"), Protocol: model.TCP, Ready: true, Serving: true}}}}}
	shares := []model.ServiceShare{{Share: model.Share{Service: s.Name}, Target: &s},
		{Share: model.Share{Service: other.Name}, Target: other}}
	w.base = w.base.Edit(func(e *model.Editor) {
		e.SetService(&s)
		e.SetService(other)
		e.SetService(&model.Service{Name: model.ServiceName{Namespace: "gateways", Name: "one"},
			Shares: map[string][]model.ServiceShare{"": shares[:1]}})
		e.SetService(&model.Service{Name: model.ServiceName{Namespace: "gateways", Name: "both"},
			Shares: map[string][]model.ServiceShare{"": shares}})
	})
	w.view = w.base.WithLiveness(model.Liveness{Peers: w.peers}.After(w.view.Liveness, now), w.view)
	w.drains.Update(w.view.ForNode(&model.Node{Name: "c"}), now)
}

func TestConnectionsEndWhenTwoWitnessesAgree(t *testing.T) {
	for _, c := range []struct{ name, script, at string }{
		{"the API is the later witness", "10 a~silent, 60 a:Unknown a=unready", "60"},
		{"the heartbeats are the later one", "10 a~silent, 16 a:Unknown a=unready", "40"},
		{"a mirrored endpoint is not ready", "10 a~silent, 60 a:Unknown a=mirrored", "60"},
		{"the endpoint is last", "10 a~silent, 60 a:Unknown, 65 a=unready", "65"},
		{"the label has moved meanwhile", "10 a~silent, 25 a=removed, 60 a:Unknown", "60"},
		{"a heartbeat restarts the timer", "10 a~silent a:Unknown a=unready, 39 a~fit, 41 a~silent", "71"},
		{"so does a restart", "10 a~silent a:Unknown a=unready, 30 restart", "60"},
		{"a silent Node is deleted", "10 a~silent, 16 a:Unknown a=unready, 20 a:deleted", "20"},
		{"one without heartbeats is deleted", "60 a:Unknown a=unready, 70 a=removed, 150 a:deleted", "150"},

		{"no heartbeats", "60 a:Unknown a=unready", ""},
		{"a dead kubelet", "1 a~fit, 60 a:Unknown a=unready, 150 a:deleted", ""},
		{"a dead kubelet and a dead agent", "10 a~stopped, 60 a:Unknown a=unready, 150 a:deleted", ""},
		{"an outage of the API", "10 a~silent", ""},
		{"Ready=False", "10 a~silent a:NotReady a=unready, 150 a:deleted", ""},
		{"a link is down for 15 s", "10 a~silent, 16 a:Unknown a=unready, 25 a~fit, 50 a:Ready a=ready", ""},
		{"this node is cut off", "10 a~unheard b~unheard, 60 a:Unknown a=unready", ""},
		{"this Node is deleted", "60 c:Unknown c=unready, 70 c:deleted", ""},
		{"a failed probe and a rollout", "10 a=unready b=terminating, 20 a=removed b=removed", ""},
		{"the endpoint serves", "10 a~silent, 60 a:Unknown", ""},
		{"another pod has the address", "10 a~silent, 20 a=removed, 30 a=reused, 60 a:Unknown", ""},
		{"it is turned off", "1 keep, 10 a~silent, 60 a:Unknown a=unready, 70 a:deleted", ""},
	} {
		want, wantSweeps := "a at "+c.at+": dead_node", 1
		if c.at == "" {
			want, wantSweeps = "", 0
		}
		w := newDrainWorld()
		if got, sweeps := w.play("0 a=ready b=ready c=ready, "+c.script, w.service.Name); got != want ||
			sweeps != wantSweeps {
			t.Errorf("%s: ended %q in %d sweeps, want %q in %d", c.name, got, sweeps, want, wantSweeps)
		}
	}
}

func TestTheDrainTimeout(t *testing.T) {
	for _, c := range []struct{ name, script, want string }{
		{"removed", "0 0s a=ready, 10 a=removed b=ready", "a at 10"},
		{"removed without a successor", "0 5s a=ready, 10 a=removed", "a at 15"},
		{"unready", "0 5s a=ready b=ready, 10 a=unready", "a at 15"},
		{"terminating, and then removed", "0 5s a=ready b=ready, 10 a=terminating, 13 a=removed", "a at 15"},
		{"silent", "0 0s a=ready b=ready, 10 a~silent", "a at 10"},
		{"terminating, until another is ready", "0 5s a=ready, 10 a=terminating, 50 b=ready", "a at 55"},
		{"it returns and leaves again", "0 5s a=ready, 10 a=unready, 14 a=ready, 16 a=unready", "a at 21"},
		{"each has its own timer", "0 9s a=ready b=ready, 10 a=removed, 15 b=removed, 22 b=ready", "a at 19"},
		{"a restart restarts the timer", "0 20s a=ready, 30 a=removed, 45 restart", "a at 65"},
		{"the annotation comes later", "0 a=ready, 10 a=removed, 50 5s", "a at 55"},
		{"a shorter value", "0 1m a=ready, 10 a=removed, 65 0s", "a at 65"},
		{"a longer value", "0 5s a=ready, 10 a=removed, 12 1m", "a at 70"},
		{"the new backends come first", "0 0s a=ready, 10 a=removed b=ready held, 20 programmed", "a at 20"},

		{"it returns in time", "0 5s a=ready, 10 a=removed, 14 a=ready", ""},
		{"the sole one is silent", "0 0s a=ready, 10 a~silent", ""},
		{"topology", "0 0s a=ready, 10 c=ready", ""},
		{"policy Local", "0 0s a=ready c=ready, 10 local, 20 c=terminating", ""},
		{"the annotation is removed", "0 5s a=ready, 10 a=removed, 12 unannotated", ""},
	} {
		w := newDrainWorld()
		if got, _ := w.play(c.script, w.service.Name); strings.TrimSuffix(got, ": drain_timeout") != c.want {
			t.Errorf("%s: ended %q, want %q", c.name, got, c.want)
		}
		if n := w.drains.DrainingCount(); n > 0 || !w.drains.NextDeadline().IsZero() {
			t.Errorf("%s: %d backends are left, and a timer for %s", c.name, n, w.drains.NextDeadline())
		}
	}
}

func TestOnlyConnectionsThroughTheServiceEnd(t *testing.T) {
	for through, want := range map[model.ServiceName]string{
		{Namespace: "shop", Name: "other"}:    "",
		{Namespace: "gateways", Name: "one"}:  "a at 15: drain_timeout",
		{Namespace: "gateways", Name: "both"}: "",
	} {
		if got, _ := newDrainWorld().play("0 5s a=ready b=ready, 10 a=removed", through); got != want {
			t.Errorf("through %s: ended %q, want %q", through, got, want)
		}
	}
}

func TestAnOrdinaryServiceLeavesNoDrainState(t *testing.T) {
	w := newDrainWorld()
	w.play("0 a=ready b=unready, 5 a~silent, 6 a=removed b=removed, 9 a~fit", w.service.Name)
	if len(w.drains.services)+len(w.drains.suspectNodes) > 0 {
		t.Errorf("left: %v %v", w.drains.services, w.drains.suspectNodes)
	}
}

// A connection to a backend that the Service never had at this address may be that of the address's former Service.
func TestDrainingAtAnExternalAddress(t *testing.T) {
	for script, want := range map[string]string{
		"0 a=ready, 1 a=removed, 2 0s restart, 10 exposed b=ready, 20 b=removed": "",
		"0 a=ready, 1 a=removed, 10 exposed, 20 0s":                              "",
		"0 a=ready exposed, 1 a=unready, 20 0s":                                  "a at 20: drain_timeout",
		"0 b=ready c=ready exposed 0s, 9 c=terminating":                          "c at 9: drain_timeout",
		"0 a=ready exposed 9s, 1 a=removed, 5 restart":                           "a at 14: drain_timeout",
	} {
		w := newDrainWorld()
		w.via = model.Frontend{Addr: netip.MustParseAddrPort("192.0.2.1:80"), Protocol: model.TCP, Kind: model.LoadBalancer}
		if got, _ := w.play(script, w.service.Name); got != want {
			t.Errorf("%s: ended %q, want %q", script, got, want)
		}
	}
}

func TestAFlowLeavesASilentNodeAfterTheGrace(t *testing.T) {
	for _, c := range []struct{ name, script, want string }{
		{"by default", "0 a=ready b=ready, 10 a~silent", "a at 20: dead_node"},
		{"a shorter drain timeout", "0 3s a=ready b=ready, 10 a~silent", "a at 13: drain_timeout"},
		{"a longer drain timeout", "0 1m a=ready b=ready, 10 a~silent", "a at 20: dead_node"},
		{"another change does not delay it", "0 a=ready b=ready, 10 a~silent, 15 c=ready", "a at 20: dead_node"},
		{"a heartbeat restarts the timer", "0 a=ready b=ready, 10 a~silent, 19 a~fit, 21 a~silent", "a at 31: dead_node"},
		{"another backend comes late", "0 a=ready, 10 a~silent, 50 b=ready", "a at 50: dead_node"},
		{"the new backends come first", "0 a=ready b=ready, 10 a~silent held, 30 programmed", "a at 30: dead_node"},

		{"a stall of 9 s", "0 a=ready b=ready, 10 a~silent, 19 a~fit", ""},
		{"no other backend", "0 a=ready b=unready, 10 a~silent", ""},
		{"only the agent is gone", "0 a=ready b=ready, 10 a~stopped", ""},
		{"this node is cut off", "0 a=ready b=ready c=ready, 10 a~unheard b~unheard", ""},
		{"it is turned off", "0 keep a=ready b=ready, 10 a~silent", ""},
	} {
		for _, protocol := range []model.Protocol{model.UDP, model.SCTP} {
			w := newDrainWorld()
			w.protocol, w.service.Frontends[0].Protocol = protocol, protocol
			if got, _ := w.play(c.script, w.service.Name); got != c.want {
				t.Errorf("%s, %s: ended %q, want %q", c.name, protocol, got, c.want)
			}
		}
	}
}

func TestTheFlowOfAUDPRouteLeavesASilentNode(t *testing.T) {
	w := newDrainWorld()
	w.protocol, w.service.Frontends[0].Protocol = model.UDP, model.UDP
	got, _ := w.play("0 a=ready b=ready, 10 a~silent", model.ServiceName{Namespace: "gateways", Name: "one"})
	if want := "a at 20: dead_node"; got != want {
		t.Errorf("ended %q, want %q", got, want)
	}
}

func TestOnlyAWitnessOfAServicesCreationKnowsWhatPredatesIt(t *testing.T) {
	for _, c := range []struct {
		name            string
		restart, swept  bool
		changes, result string
	}{
		{name: "a new Service", changes: "1h a=ready", result: "bc"},
		{name: "a backend has left since", changes: "1h a=ready b=ready, b=removed", result: "c"},
		{name: "the annotation comes later", changes: "a=ready, 1h"},
		{name: "the process starts later", restart: true, changes: "1h a=ready"},
		{name: "departures may be forgotten", swept: true, changes: "0s a=ready b=ready, b=removed"},
	} {
		w, now := newDrainWorld(), time.Unix(0, 0)
		if !c.restart {
			w.drains.Update(w.base, now)
		}
		for step := range strings.SplitSeq(c.changes, ", ") {
			for word := range strings.FieldsSeq(step) {
				w.do(word)
			}
			w.publish(now)
		}

		now = now.Add(time.Millisecond)
		due := w.drains.DueServices(now, func(model.ServiceName) bool { return false }, admitAll)
		if c.swept {
			w.drains.MarkSwept(due, now)
		}
		got := ""
		for _, name := range []string{"a", "b", "c"} {
			connection := model.Connection{Service: w.service.Name, ServiceFrontend: w.service.Frontends[0],
				BackendKey: model.BackendKey{Backend: drainBackend(name), Protocol: model.TCP}}
			if due[w.service.Name] != nil && w.drains.PredatesService(connection) {
				got += name
			}
		}
		if got != c.result {
			t.Errorf("%s: the connections to %q predate the Service, want %q", c.name, got, c.result)
		}
	}
}
