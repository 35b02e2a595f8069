package teardown

import (
	"testing"
	"time"

	"minato/internal/cluster/kubelet"
)

func TestTheProgressNamesTheGraceThatTheRemainingPodsHaveLeft(t *testing.T) {
	pods := []kubelet.RunningPod{{Name: "n/a"}, {Name: "n/b", GracePeriod: 30 * time.Second}, {Name: "n/c"},
		{Name: "n/d", GracePeriod: time.Minute}}
	for remaining, want := range map[int]string{
		4: "waiting for 4 pods: n/a, n/b, n/c (55s of grace left)",
		2: "waiting for 2 pods: n/a, n/b (25s of grace left)",
		1: "waiting for 1 pod: n/a (0s of grace left)",
	} {
		if got := describeWait(pods[:remaining], 5010*time.Millisecond); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
