package announce_test

import (
	"testing"

	"minato/internal/loadbalancer/announce"
	"minato/internal/model"
)

func TestANodeThatWasTakenOverAnswersOnlyIfNoSpeakerCan(t *testing.T) {
	moving := pools()
	moving.OtherLoadBalancer, moving.TakenOverNodes = "MetalLB", []string{"a"}
	for name, c := range map[string]struct {
		svc   *model.Service
		other *model.Node
		want  string
	}{
		"policy Cluster":               {balancer("web", vip, "a"), node("b"), ""},
		"endpoints on both nodes":      {local(balancer("web", vip, "a", "b")), node("b"), ""},
		"no endpoint beside a speaker": {local(balancer("web", vip, "a")), node("b"), "a"},
		"the last speaker's node dies": {balancer("web", vip, "a"), node("b", unready), "a"},
	} {
		before := snapshot(moving, nodes("a", "b"), c.svc)
		a := announce.New(before).Next(before.Edit(func(e *model.Editor) { e.SetNode(c.other) })).Lookup(vip)
		if a.Node != c.want || (a.Reason == announce.OtherLoadBalancerActive) != (c.want == "") {
			t.Errorf("%s: announced by %q, want %q; the reason is %q", name, a.Node, c.want, a.Reason)
		}
	}
}
