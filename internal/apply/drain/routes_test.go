package drain

import (
	"net/netip"
	"slices"
	"testing"
	"time"

	"minato/internal/model"
)

func TestTheConnectionsOfARemovedTCPRouteEnd(t *testing.T) {
	frontend := model.Frontend{Addr: netip.MustParseAddrPort("192.0.2.200:5432"), Protocol: model.TCP}
	database := &model.Service{Name: model.ServiceName{Namespace: "shop", Name: "db"},
		Slices: []*model.BackendSlice{{Backends: []model.Backend{{Addr: drainBackend("a"), Protocol: model.TCP}}}}}
	gateway := func(name string, shares ...model.ServiceShare) *model.Service {
		return &model.Service{Name: model.ServiceName{Namespace: "gateways", Name: name},
			Frontends: []model.Frontend{frontend}, Shares: map[string][]model.ServiceShare{"": shares}}
	}
	toDatabase := model.ServiceShare{Share: model.Share{Service: database.Name}, Target: database}
	toOther := model.ServiceShare{Share: model.Share{Service: model.ServiceName{Namespace: "shop", Name: "other"}}}
	routed, proxied := gateway("edge", toDatabase), gateway("edge")
	renumbered := gateway("edge", toDatabase)
	renumbered.Frontends = []model.Frontend{{Addr: netip.MustParseAddrPort("192.0.2.201:5432"), Protocol: model.TCP}}
	proxied.Slices = []*model.BackendSlice{{Backends: []model.Backend{{Addr: drainBackend("b"), Protocol: model.TCP}}}}

	for _, c := range []struct {
		name     string
		versions []*model.Service // one for each second; nil is no Service
		backend  string
		ends     bool
	}{
		{"the route is deleted", []*model.Service{gateway("edge")}, "a", true},
		{"the Gateway is deleted", []*model.Service{nil}, "a", true},
		{"the backend's grant is revoked", []*model.Service{gateway("edge", model.ServiceShare{})}, "a", true},
		{"the route is created again", []*model.Service{gateway("edge"), gateway("edge", toDatabase)}, "a", false},
		{"the route names another backend", []*model.Service{gateway("edge", toOther)}, "a", false},
		{"the Gateway gets another address", []*model.Service{renumbered}, "a", false},
		{"another Service gets the address", []*model.Service{nil, gateway("plain")}, "a", false},
		{"the connection leads to the HTTP proxy", []*model.Service{proxied}, "b", false},
		{"the connection leads to an earlier backend", []*model.Service{proxied}, "c", true},
	} {
		t.Run(c.name, func(t *testing.T) {
			timers, snapshot, start := NewTimers(false), model.EmptySnapshot(), time.Unix(100, 0)
			for i, svc := range append([]*model.Service{routed}, c.versions...) {
				snapshot = snapshot.Edit(func(e *model.Editor) {
					e.DeleteService(routed.Name)
					if svc != nil {
						e.SetService(svc)
					}
				})
				timers.Update(snapshot, start.Add(time.Duration(i-1)*time.Second))
			}

			conn := model.Connection{Service: routed.Name, ServiceFrontend: frontend,
				BackendKey: model.BackendKey{Backend: drainBackend(c.backend), Protocol: model.TCP}}
			var want model.ScheduledClose
			if c.ends {
				want = model.ScheduledClose{Reason: model.CloseRouteRemoved, At: start.Add(5 * time.Second)}
			}
			if got := timers.ScheduledClose(conn); got != want {
				t.Errorf("got %+v, want %+v", got, want)
			}

			later := start.Add(time.Minute)
			due := timers.DueServices(later, func(model.ServiceName) bool { return false }, admitAll)
			if c.ends && (!timers.NextDeadline().Equal(want.At) || !slices.Contains(due[routed.Name].Frontends, frontend)) {
				t.Errorf("the next sweep is at %v, and lists %v", timers.NextDeadline(), due)
			}
			timers.MarkSwept(due, later)
			if !timers.NextDeadline().IsZero() {
				t.Errorf("after the sweep, another one is due at %v", timers.NextDeadline())
			}
		})
	}
}
