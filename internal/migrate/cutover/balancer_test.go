package cutover

import (
	"maps"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/apply/status"
	"minato/internal/migrate/preflight"
	"minato/test/kit/preflighttest"
)

const endOfRack = "nodeName: n1}]\n"

// racks are replacements in preflighttest.MetalLBManifests.
var racks = map[string][]string{
	"native":  nil,
	"frr-k8s": {"value: native", "value: frr-k8s", endOfRack, endOfRack + preflighttest.FRRK8sManifests},
	"Helm":    {"app: metallb", "app.kubernetes.io/name: metallb", "value: native", "value: frr"},
}

func TestMetalLBMovesToMinatoAndBack(t *testing.T) {
	for name, layout := range racks {
		bubble(t, name, func(t *testing.T) {
			r := newRack(t, layout...)
			before := r.state()
			r.run(Switch)
			after := r.state()
			if before["sessions"] != "MetalLB MetalLB MetalLB" || after["sessions"] != "minato minato minato" ||
				after["webhook"] != "Ignore" || after["conversion"] != "map[strategy:None] 1" ||
				after["Node n2"] != before["Node n2"] ||
				len(must(r.api.CoreV1().Pods("metallb-system").List(background, all)).Items) > 0 {
				t.Errorf("after the switch: %v", after)
			}
			r.run(Switch)
			same(t, r.world, after, r.state())
			for range 2 {
				r.run(Revert)
				same(t, r.world, before, r.state())
			}
			if want := map[string]int{"n1": 2, "n2": 2, "n3": 2}; !maps.Equal(r.lost, want) {
				t.Errorf("the sessions have ended %v times, want once in each direction", r.lost)
			}
		})
	}
}

func TestAFailureAtTheFirstNodeIsUndone(t *testing.T) {
	for _, c := range []struct {
		direction Direction
		fault     func(*rack)
		want      string
	}{
		{Switch, func(r *rack) { r.refused["n2 minato"] = true }, "BGPPeer router: connection refused"},
		{Switch, func(r *rack) { r.routes = 0 }, "has received 0 of 1 routes"},
		{Revert, func(r *rack) { r.refused["n1 MetalLB"] = true }, "MetalLB has no connection to BGPPeer router"},
		{Revert, func(r *rack) { r.stuck = "speaker" }, "speaker-4 is not ready"},
		{Revert, func(r *rack) { r.stuck = "controller" }, "controller-2 is not ready"},
	} {
		bubble(t, c.want, func(t *testing.T) {
			r := newRack(t)
			if c.direction == Revert {
				r.run(Switch)
			}
			before := r.state()
			r.set(func() { c.fault(r) })
			err := Run(background, r.config(c.direction))
			wantError(t, err, "the migration was rolled back")
			wantError(t, err, c.want)
			same(t, r.world, before, r.state())
		})
	}
}

func TestOnlyAFamilyThatThePeerLacksExcusesMissingRoutes(t *testing.T) {
	if lacksRoutes(status.BGPSession{Routes: 1, LacksFamily: true, Reason: "any words"}, 2) {
		t.Error("the field does not count")
	}
	for _, reason := range []string{
		"",
		"IPv6 routes are not sent: the link has no address",
		"the peer does not offer graceful restart",
	} {
		if !lacksRoutes(status.BGPSession{Routes: 1, Reason: reason}, 2) {
			t.Errorf("the reason %q excuses the missing routes", reason)
		}
	}
}

func TestAFailureAtALaterNodePutsOnlyThatNodeBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRack(t)
		r.set(func() { r.refused["n3 minato"] = true })
		err := Run(background, r.config(Switch))
		wantError(t, err, "stay migrated until you run it with --revert: n2")
		wantError(t, err, "nodeSelectors")
		cluster := must(preflight.Read(background, r.config(Switch).Client))
		if got := r.state()["sessions"]; got != "MetalLB minato MetalLB" || r.lost["n1"] > 0 ||
			!strings.HasSuffix(preflight.Check(cluster).NextCommand, "--switch loadbalancer") {
			t.Errorf("the sessions are %q, and the next command is %q", got, preflight.Check(cluster).NextCommand)
		}
		r.set(func() { clear(r.refused) })
		if r.run(Switch); r.state()["sessions"] != "minato minato minato" {
			t.Error(r.state())
		}
	})
}

func TestARevertWithoutASwitchGivesMinatoNoNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRack(t)
		r.set(func() {
			r.stuck = "speaker"
			_ = r.api.CoreV1().Pods("metallb-system").Delete(background, "speaker-1", metav1.DeleteOptions{})
		})
		before := r.state()
		r.run(Revert)
		same(t, r.world, before, r.state())
	})
}

func TestASessionThatWasDownBeforeDoesNotStopTheMove(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRack(t)
		r.set(func() { r.refused["n3 minato"], r.refused["n3 MetalLB"], r.holders["n3"] = true, true, "" })
		r.run(Switch)
		if got := r.state()["sessions"]; got != "minato minato " ||
			!strings.Contains(r.log.String(), "n3 has no session with BGPPeer router even before") {
			t.Errorf("the sessions are %q:\n%s", got, &r.log)
		}
	})
}

// After the interruption, n2 has no session. That must not count as the state before the move.
func TestAnInterruptedMoveRemembersWhichSessionsWereUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRack(t)
		r.set(func() { r.refused["n2 minato"] = true })
		r.killedAt(Switch, 6)
		if got := r.state()["sessions"]; got != "MetalLB  MetalLB" {
			t.Fatalf("the sessions are %q", got)
		}
		wantError(t, Run(background, r.config(Switch)), "the migration was rolled back")
	})
}

func TestTheOrderOfTheNodes(t *testing.T) {
	const pod = "containers: [{name: speaker"
	const layer2 = endOfRack + "---\n{apiVersion: metallb.io/v1beta1, kind: L2Advertisement, " +
		"metadata: {namespace: metallb-system, name: lan}, spec: {nodeSelectors: [{matchLabels: {lan: n2}}]}}"
	for name, c := range map[string]struct {
		replace     []string
		first       string
		there, back string
	}{
		"workers first":         {nil, "", "n2; n3; n1", "n1; n3; n2"},
		"--node":                {nil, "n3", "n3; n2; n1", "n3; n1; n2"},
		"layer 2 last":          {[]string{endOfRack, layer2}, "", "n3; n1; n2", "n2; n1; n3"},
		"without peers at once": {[]string{"kind: BGPPeer", "kind: Other"}, "", "n2, n3, n1", "n2, n3, n1"},
		"without a speaker, first": {[]string{pod, "nodeSelector: {lan: n2}\n      " + pod}, "",
			"n3, n1; n2", "n2; n3, n1"},
	} {
		bubble(t, name, func(t *testing.T) {
			r := newRack(t, c.replace...)
			r.set(func() {
				r.outage = true // nodes without peers or without a speaker have no session to lose
				for _, n := range must(r.api.CoreV1().Nodes().List(background, all)).Items {
					n.Labels["lan"] = n.Name
					n.Status.Addresses = []corev1.NodeAddress{{Type: corev1.NodeInternalIP, Address: "192.0.2.1" + n.Name[1:]}}
					must(r.api.CoreV1().Nodes().Update(background, &n, metav1.UpdateOptions{}))
				}
			})
			r.state()
			for _, d := range []Direction{Switch, Revert} {
				cfg := r.config(d)
				if cfg.FirstNode = c.first; Run(background, cfg) != nil {
					t.Fatal(&r.log)
				}
			}
			var got []string
			for _, match := range regexp.MustCompile("handing over (.*) to").FindAllStringSubmatch(r.log.String(), -1) {
				got = append(got, match[1])
			}
			if want := c.there + "; " + c.back; strings.Join(got, "; ") != want {
				t.Errorf("got %q, want %q", got, want)
			}
		})
	}
}

// Without the labels, the agents would close all sessions for that pod.
func TestTheLabelsStayWhileAPodOfMetalLBRuns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRack(t, endOfRack, endOfRack+"---\n{apiVersion: v1, kind: Pod, metadata: {namespace: metallb-system, "+
			"name: stray, labels: {app: metallb}}, spec: {containers: [{}]}, status: {phase: Running, "+
			`conditions: [{type: Ready, status: "True"}], containerStatuses: [{state: {running: {}}}]}}`)
		for range 2 {
			wantError(t, Run(background, r.config(Switch)), "pod metallb-system/stray has a label of MetalLB")
		}
		if got := r.state()["sessions"]; got != "minato minato minato" {
			t.Errorf("the sessions are %q", got)
		}
	})
}

func TestAgentsThatCannotBeAskedStopOnlyASwitch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRack(t)
		before := r.state()
		r.set(func() { r.unasked = true })
		wantError(t, Run(background, r.config(Switch)), "exec is forbidden")
		same(t, r.world, before, r.state())
		r.set(func() { r.outage = true })
		unverified := r.config(Switch)
		if unverified.AgentClient = nil; Run(background, unverified) != nil {
			t.Fatal(&r.log)
		}
		r.run(Revert)
		same(t, r.world, before, r.state())
	})
}

func TestMetalLBComesBackAfterMinatoWasUninstalled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRack(t)
		want := r.state()
		r.run(Switch)
		r.set(func() {
			r.outage = true
			_ = r.api.AppsV1().DaemonSets(preflight.SystemNamespace).Delete(background, agent, metav1.DeleteOptions{})
			r.delete(must(r.api.CoreV1().Pods(preflight.SystemNamespace).List(background,
				metav1.ListOptions{LabelSelector: preflight.NameLabel + "=" + agent})).Items)
		})
		wantError(t, Run(background, r.config(Switch)), "no agents run with the component loadbalancer")
		r.run(Revert)
		if got := r.state(); got["sessions"] != want["sessions"] || got["DaemonSet speaker"] != want["DaemonSet speaker"] ||
			!strings.Contains(r.log.String(), "handing over n2, n3, n1 to MetalLB") {
			t.Errorf("after the revert: %v\n%s", got, &r.log)
		}
	})
}
