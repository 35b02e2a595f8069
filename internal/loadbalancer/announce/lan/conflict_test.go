package lan

import (
	"net"
	"testing"
	"testing/synctest"

	"minato/internal/model"
)

func TestASlowNodeIsNotAnotherMachine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newFakeLink()
		s := startWith(t, on(w), Config{IsNodeMAC: func(mac net.HardwareAddr) bool { return MAC(mac) == asker },
			OnConflict: func(_ []model.ServiceName, text string) { t.Error(text) }})
		Apply(t, s, World(vip, "web"), Nobody)
		for range 3 {
			w.in <- Message{Addr: vip, From: vip, MAC: asker}
			synctest.Sleep(2 * conflictConfirmDelay)
		}
		if problem := s.Problem(); problem != "" {
			t.Error(problem)
		}
	})
}
