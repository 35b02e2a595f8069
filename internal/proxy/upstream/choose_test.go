package upstream

import (
	"testing"
	"time"
)

func TestTheLessBusyBackendIsPreferred(t *testing.T) {
	all := []*Endpoint{{}, {}, {}}
	all[0].inFlight.Store(1)
	counts := map[*Endpoint]int{}
	for range 3000 {
		counts[pickLeastLoaded(all, nil, time.Now)]++
	}
	if n := counts[all[0]]; n > 0 {
		t.Errorf("the busy one was picked %d times", n)
	}
	if n := counts[all[1]]; n < 1300 || n > 1700 {
		t.Errorf("of two idle ones, one was picked %d times of 3000", n)
	}
}

func TestABackendUnderAvoidanceIsBetterThanNone(t *testing.T) {
	now := time.Now()
	avoided, tried := &Endpoint{}, &Endpoint{}
	avoided.avoidUntil.Store(now.Add(time.Second).UnixNano())
	clock := func() time.Time { return now }
	if pickLeastLoaded([]*Endpoint{avoided, tried}, []*Endpoint{tried}, clock) != avoided ||
		pickLeastLoaded([]*Endpoint{avoided}, nil, clock) != avoided {
		t.Error("it is not picked")
	}
	if pickLeastLoaded([]*Endpoint{tried}, []*Endpoint{tried}, clock) != nil || pickLeastLoaded(nil, nil, clock) != nil {
		t.Error("one is picked where there is none")
	}
	for range 100 {
		if pickLeastLoaded([]*Endpoint{avoided, tried}, nil, clock) != tried {
			t.Error("it is picked although there is another")
		}
	}
}
