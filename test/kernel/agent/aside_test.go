//go:build linux

package agent_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"minato/test/kit/fakeapi"
	"minato/test/kit/poll"
)

func TestAnObjectThatIsSetAsideKeepsItsLastVersionAndIsCounted(t *testing.T) {
	w := newWorld(t)
	counted := func(n int) {
		t.Helper()
		want := fmt.Sprintf("\nminato_objects_set_aside %d\n", n)
		poll.OK(t, func() error {
			if !strings.Contains(w.get("127.0.0.1:10249/metrics"), want) {
				return fmt.Errorf("the metrics have no %q", want)
			}
			return nil
		})
	}
	w.endpoints(one)
	a := w.run("--node-name=node1", "--components=proxy", "--service-cidr=10.96.0.0/12")
	w.eventually(one)
	w.awaitHealthAndMetrics()
	counted(0)

	large := fakeapi.EndpointSlice("web", 8080, slices.Repeat([]string{two}, 1000)...)
	large.Ports = slices.Repeat(large.Ports, 101)
	w.api.Set(large)
	a.AwaitLog("EndpointSlice default/web-1 is set aside, because it has 101000 pairs")
	counted(1)
	w.eventually(one)

	w.endpoints(two)
	w.eventually(two)
	counted(0)
}
