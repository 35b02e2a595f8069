package cutover

import (
	"strings"
	"testing"
	"testing/synctest"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// edges are replacements in preflighttest.TakeOverManifests.
var edges = map[string][]string{
	"a Deployment": nil,
	"a DaemonSet": {"kind: Deployment\nmetadata: {namespace: edge", "kind: DaemonSet\nmetadata: {namespace: edge",
		"  replicas: 2\n", ""},
}

func TestTheAddressOfIngressNginxMovesToMinatoAndBack(t *testing.T) {
	for name, layout := range edges {
		bubble(t, name, func(t *testing.T) {
			e := newEdge(t, layout...)
			before := e.state()
			e.run(Switch)
			after := e.state()
			const used = "map[used-by.minato.io/nginx:true]"
			if before["address"] != oldPods || after["address"] != ownPods || after["pods map[app:nginx]"] != "" ||
				after["ports"] != "web:10080 tls:10443 ssh:22 " || after["namespace"] != used ||
				!strings.HasPrefix(after["ConfigMap controller"], used) ||
				after["Service controller"] != used+strings.TrimPrefix(before["Service controller"], "map[]") ||
				after["Service controller-admission"] != before["Service controller-admission"] {
				t.Errorf("after the switch: %v", after)
			}
			e.run(Switch)
			same(t, e.world, after, e.state())
			e.run(Revert)
			same(t, e.world, before, e.state())
			e.run(Revert)
			same(t, e.world, before, e.state())
		})
	}
}

func TestAFailedIngressMoveIsUndone(t *testing.T) {
	for _, c := range []struct {
		direction Direction
		fault     func(*edge)
		want      string
	}{
		{Switch, func(e *edge) { e.answers[ownPods] = 503 }, "https://shop.test/api: status 200 before, now status 503"},
		{Switch, func(e *edge) { e.answers[oldPods] = 403 }, "status 403 before, now status 200"},
		{Switch, func(e *edge) { e.noLeader = true }, "have written no ready endpoint"},
		{Revert, func(e *edge) { e.answers[oldPods] = 0 }, "now no answer"},
		{Revert, func(e *edge) { e.stuck = oldPods }, "is not ready"},
	} {
		bubble(t, c.want, func(t *testing.T) {
			e := newEdge(t)
			if c.direction == Revert {
				e.run(Switch)
			}
			before := e.state()
			e.set(func() { c.fault(e) })
			err := Run(background, e.config(c.direction))
			wantError(t, err, "the migration was rolled back")
			wantError(t, err, c.want)
			same(t, e.world, before, e.state())
		})
	}
}

func TestAFailureAfterIngressNginxHasStoppedIsUndone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newEdge(t)
		before, cfg := e.state(), e.config(Switch)
		cfg.Client = e.client(func() error {
			if strings.Contains(e.log.String(), "stopping ingress-nginx") {
				e.answers[ownPods] = 500
			}
			return nil
		})
		wantError(t, Run(background, cfg), "the migration was rolled back: ingress nginx without ingress-nginx is worse")
		same(t, e.world, before, e.state())
	})
}

func TestAClosedIngressBlocksTheSwitchUnlessItIsForced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newEdge(t, "a: b", `nginx.ingress.kubernetes.io/enable-modsecurity: "true"`)
		before, cfg := e.state(), e.config(Switch)
		wantError(t, Run(background, cfg), "would fail closed (503): shop/web")
		same(t, e.world, before, e.state())
		cfg.Force = true
		if err := Run(background, cfg); err != nil || e.state()["address"] != ownPods {
			t.Errorf("with --force: %v\n%s", err, &e.log)
		}
	})
}

func TestAClassThatIsNotTakenOverCannotBeMoved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := newEdge(t).config(Switch)
		cfg.Classes = []string{"nginx", "inner"}
		wantError(t, Run(background, cfg), `minato has no pods of class "inner"`)
	})
}

func TestIngressNginxComesBackAfterMinatoWasUninstalled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newEdge(t)
		want := e.state()
		e.run(Switch)
		e.set(func() {
			e.outage = true
			_ = e.api.AppsV1().Deployments("minato-system").Delete(background, ownPods, metav1.DeleteOptions{})
			e.delete(must(e.api.CoreV1().Pods("minato-system").List(background, all)).Items)
		})
		e.run(Revert)
		delete(want, "Deployment "+ownPods)
		delete(want, "pods map[app.kubernetes.io/name:minato-ingress minato.io/class:nginx]")
		same(t, e.world, want, e.state())
	})
}

func TestWhichAnswersAreWorse(t *testing.T) {
	for _, c := range []struct {
		before, after    int
		switched, revert bool
	}{
		{200, 200, false, false}, {200, 204, false, false}, {301, 308, false, false}, {502, 503, false, false},
		{0, 200, false, false}, {200, 0, true, true}, {404, 502, true, true}, {200, 404, true, false},
		{302, 200, true, false}, {401, 200, true, false}, {403, 404, true, false},
	} {
		if a, b := isWorseStatus(Switch, c.before, c.after), isWorseStatus(Revert, c.before, c.after); a != c.switched ||
			b != c.revert {
			t.Errorf("%d after %d is worse in a switch: %t, in a revert: %t", c.after, c.before, a, b)
		}
	}
}
