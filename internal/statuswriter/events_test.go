package statuswriter

import (
	"log/slog"
	"testing"
	"testing/synctest"

	"k8s.io/client-go/tools/record"

	"minato/internal/model"
)

func TestObjectsThatArriveTogetherGetNoWarningsAboutEachOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		events := record.NewFakeRecorder(10)
		w := NewAddressWriter(AddressConfig{API: API{Events: events, Log: slog.New(slog.DiscardHandler)}})
		defer w.problems.Start(t.Context())()
		pool := model.ConfigObject{Kind: "IPAddressPool"}
		alone := &model.LoadBalancing{Objects: []model.ConfigObject{pool}}
		w.recordConfigEvents(alone, []model.ConfigNote{{Object: pool, Reason: model.NotAdvertised}})
		synctest.Sleep(configDebounceDelay / 2)
		whole, notes := new(*alone), []model.ConfigNote{{Object: pool, Reason: model.NotServed, Text: "lasting"}}
		synctest.Sleep(w.recordConfigEvents(whole, notes))
		again := w.recordConfigEvents(whole, notes)
		if synctest.Wait(); again != 0 || len(events.Events) != 1 {
			t.Fatalf("%d Events, and another round is due in %s", len(events.Events), again)
		}
		if got := <-events.Events; got != "Warning NotServed lasting" {
			t.Errorf("the Event is %q", got)
		}
	})
}
