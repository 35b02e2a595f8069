package record

import (
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"minato/internal/model"
	"minato/internal/model/observed"
)

func newTestMetrics() *Metrics { return NewMetrics(func(model.ObjectRef) bool { return true }) }

// end counts a request for an Ingress that ends at a time after the epoch.
func (m *Metrics) end(at time.Duration, ingress, service string, cause model.ResponseCause) {
	m.EndRequest(&Request{
		StartTime: m.epoch,
		Duration:  at,
		Source:    model.ObjectRef{Kind: KindIngress, ObjectName: model.ObjectName{Name: ingress}},
		BackendID: observed.NewBackendID(model.ServiceName{Name: service}, 80),
		Cause:     cause,
	})
}

func (m *Metrics) recentAt(at time.Duration) ([]observed.Requests, bool) {
	return m.RecentRequests(m.epoch.Add(at))
}

func hasFailure(requests []observed.Requests) bool {
	return slices.ContainsFunc(requests, func(r observed.Requests) bool { return r.Cause.IsFailure() })
}

func TestATallyGrowsUntilItsRequestsPause(t *testing.T) {
	m := newTestMetrics()
	expect := func(at time.Duration, want ...observed.Tally) {
		t.Helper()
		var got []observed.Tally
		requests, _ := m.recentAt(at)
		for _, r := range requests {
			got = append(got, r.Tally)
		}
		if !slices.Equal(got, want) {
			t.Errorf("after %s: got %v, want %v", at, got, want)
		}
	}

	for _, minute := range []time.Duration{1, 5, 9} {
		m.end(minute*time.Minute, "web", "a", "")
	}
	expect(13*time.Minute, observed.Tally{Count: 3, FirstAge: 12 * time.Minute, LastAge: 4 * time.Minute})
	expect(14 * time.Minute)

	m.end(14*time.Minute, "web", "a", "")
	expect(15*time.Minute, observed.Tally{Count: 1, FirstAge: time.Minute, LastAge: time.Minute})
}

func TestConcurrentRequestsAreAllCounted(t *testing.T) {
	m := newTestMetrics()
	var running sync.WaitGroup
	for range 8 {
		running.Go(func() {
			for i := range 100 {
				m.end(time.Second, "web", fmt.Sprint(i), "")
				m.recentAt(time.Second)
			}
		})
	}
	running.Wait()

	requests, _ := m.recentAt(time.Second)
	if len(requests) != 100 || slices.ContainsFunc(requests, func(r observed.Requests) bool { return r.Count != 8 }) {
		t.Errorf("got %v", requests)
	}
}

func TestUnroutedRequestsOfIngressesAndGatewaysShareATally(t *testing.T) {
	m := newTestMetrics()
	m.EndRequest(&Request{StartTime: m.epoch, Cause: model.CauseNoRoute})
	m.EndRequest(&Request{StartTime: m.epoch, Cause: model.CauseNoRoute, Gateway: model.ObjectName{Name: "g"}})
	if requests, _ := m.recentAt(0); len(requests) != 1 || requests[0].Count != 2 {
		t.Errorf("got %v", requests)
	}
}

func TestAFullRouteKeepsRoomForFailuresAndRecovers(t *testing.T) {
	m := newTestMetrics()
	for i := range maxBackendsPerRoute {
		m.end(0, "big", fmt.Sprint(i), "")
	}
	m.end(0, "big", "a", model.CauseRefused)
	m.end(0, "small", "a", "")
	requests, incomplete := m.recentAt(0)
	if len(requests) != maxBackendsPerRoute/2+2 || !hasFailure(requests) || !incomplete {
		t.Errorf("got %d tallies; incomplete: %t", len(requests), incomplete)
	}

	m.end(observed.Retention, "big", "new", "")
	if requests, incomplete := m.recentAt(observed.Retention); len(requests) != 1 || incomplete {
		t.Errorf("after the retention: got %d tallies; incomplete: %t", len(requests), incomplete)
	}
}

func TestALargeReportKeepsItsFailures(t *testing.T) {
	m := newTestMetrics()
	for i := range 2 * maxReportedTallies {
		m.end(0, fmt.Sprint(i/2), "a", "")
	}
	m.end(0, "rare", "a", model.CauseRefused)
	requests, incomplete := m.recentAt(0)
	if len(requests) != maxReportedTallies || !hasFailure(requests) || !incomplete {
		t.Errorf("got %d tallies; incomplete: %t", len(requests), incomplete)
	}
}
