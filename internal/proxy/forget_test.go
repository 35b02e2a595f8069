package proxy

import (
	"net/http"
	"testing"

	"minato/internal/model"
)

// remembers reports what the server holds about an Ingress, without collecting the metrics.
func (w *world) remembers(name model.IngressName) (figures, limiter bool) {
	w.counters.mu.Lock()
	defer w.counters.mu.Unlock()
	w.limiters.mu.Lock()
	defer w.limiters.mu.Unlock()
	return w.ingresses[name] != nil, w.limiters.all[name] != nil
}

func TestADeletedIngressIsForgottenThoughNobodyCollectsMetrics(t *testing.T) {
	w := start(t, nil)
	limited := func(i *model.Ingress) { i.Policy.Limits = &model.Limits{Connections: 5} }
	gone := w.change(w.serve("x", saying(t, "x")), limited)
	stays := w.change(w.serve("y", saying(t, "y")), limited)
	w.get("http://x/")
	w.get("http://y/")
	eventually(t, "the requests to be counted", func() bool {
		return w.of(gone.Name).statuses[2].Load()+w.of(stays.Name).statuses[2].Load() == 2
	})
	w.change(stays, func(i *model.Ingress) { i.Policy.Unlogged = true })
	w.edit(func(e *model.Edit) { e.DeleteIngress(gone.Name) })
	if figures, limiter := w.remembers(gone.Name); figures || limiter {
		t.Errorf("left of the deleted Ingress: metrics %t, limiter %t", figures, limiter)
	}
	if figures, limiter := w.remembers(stays.Name); !figures || !limiter {
		t.Errorf("left of the changed Ingress: metrics %t, limiter %t", figures, limiter)
	}
}

func TestARequestThatOutlivesItsIngressLeavesNoMetrics(t *testing.T) {
	w := start(t, nil)
	w.serve("y", saying(t, "y")) // keeps the listener open
	arrived, deleted := make(chan struct{}), make(chan struct{})
	i := w.serve("x", backend(t, func(http.ResponseWriter, *http.Request) {
		close(arrived)
		<-deleted
	}))
	go func() {
		defer close(deleted)
		<-arrived
		w.edit(func(e *model.Edit) { e.DeleteIngress(i.Name) })
	}()
	w.get("http://x/")
	eventually(t, "the request to end", func() bool { return w.active.Load() == 0 })
	if figures, _ := w.remembers(i.Name); figures {
		t.Error("the metrics of the deleted Ingress are kept")
	}
}
