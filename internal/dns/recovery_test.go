package dns

import (
	"testing"

	"minato/internal/model"
	"minato/internal/sys/guard"
)

func TestAfterAPanicResetMakesTheTableMatchItsRecords(t *testing.T) {
	ports := []string{"http/tcp/80"}
	first := with(model.EmptySnapshot(), service("default/a", "10.96.0.1", ports),
		service("default/b", "10.96.0.2", ports))
	table := tableOf(t, first)
	next := with(without(first, "default/a"), service("default/b", "10.96.0.3", ports))
	if err := table.Withdraw(t.Context(), next); err != nil {
		t.Fatal(err)
	}
	held := func(model.ServiceName) bool { panic("injected") }
	if guard.Run(func() { _ = table.Publish(t.Context(), next, held) }) == nil {
		t.Fatal("Publish did not ask for held Services")
	}
	table.Reset()
	if err := table.Publish(t.Context(), first, nil); err != nil { // both Services are set aside
		t.Fatal(err)
	}
	for _, name := range []string{"a.default.svc.cluster.local.", "b.default.svc.cluster.local."} {
		got := brief(ask(t, table.View(), name, TypeA, 512, 0))
		want := brief(ask(t, tableOf(t, first).View(), name, TypeA, 512, 0))
		if got != want {
			t.Errorf("%s: got %s, want %s", name, got, want)
		}
	}
}
