package proxy

import (
	"net/http"
	"testing"

	"minato/internal/model"
	"minato/test/kit/poll"
)

// remembers reports whether the server has metrics of an Ingress.
func (w *world) remembers(name model.IngressName) bool {
	_, has := metrics(w.t, w.Server)["requests_total "+name.Name+" default 2xx"]
	return has
}

func TestADeletedIngressIsForgotten(t *testing.T) {
	w := start(t, nil)
	limited := func(i *model.Ingress) { i.EditPolicy().Limits = &model.RateLimits{Connections: 5} }
	gone := w.change(w.serve("x", saying(t, "x")), limited)
	stays := w.change(w.serve("y", saying(t, "y")), limited)
	w.get("http://x/")
	w.get("http://y/")
	poll.Until(t, "the requests to be counted", func() bool { return w.remembers(gone.Name) && w.remembers(stays.Name) })
	w.change(stays, func(i *model.Ingress) { i.EditPolicy().SkipAccessLog = true })
	w.edit(func(e *model.Editor) { e.DeleteIngress(gone.Name) })
	if w.remembers(gone.Name) || !w.remembers(stays.Name) {
		t.Errorf("the metrics are %v", metrics(t, w.Server))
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
		w.edit(func(e *model.Editor) { e.DeleteIngress(i.Name) })
	}()
	w.get("http://x/")
	poll.Until(t, "the request to end", func() bool { return w.chain.Metrics.ActiveRequests() == 0 })
	if w.remembers(i.Name) {
		t.Error("the metrics of the deleted Ingress are kept")
	}
}
