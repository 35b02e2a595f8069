package filter

import (
	"fmt"
	"testing"
	"time"
)

func TestReportsOfFailuresAreLimited(t *testing.T) {
	for kinds, want := range map[int]int{1: 10, 1000: 20 + 599} {
		all, reports, start := newFailureThrottle(), 0, time.Now()
		for second := range time.Duration(600) {
			for kind := range kinds {
				if all.shouldReport(failureKey{cause: fmt.Sprint(kind)}, start.Add(second*time.Second)) {
					reports++
				}
			}
		}
		if reports != want || len(all.reportedAt) > 80 {
			t.Errorf("%d kinds for ten minutes: %d reports, want %d; %d are kept", kinds, reports, want, len(all.reportedAt))
		}
	}
}
