package cutover

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/migrate/preflight"
)

// loseImage replaces minato's pods by pods that cannot pull their image. Rules stay.
func (w *world) loseImage() {
	w.set(func() {
		w.noImage = true
		w.delete(slices.DeleteFunc(w.pods(), func(p corev1.Pod) bool { return p.Labels[preflight.NameLabel] == "" }))
	})
	w.state()
}

func (w *world) uninstall() {
	w.set(func() {
		w.outage = true
		_ = w.api.AppsV1().DaemonSets(preflight.SystemNamespace).Delete(background, agent, metav1.DeleteOptions{})
		_ = w.api.AppsV1().Deployments(preflight.SystemNamespace).Delete(background, preflight.DNSWorkloadName,
			metav1.DeleteOptions{})
	})
	w.loseImage()
}

func (w *world) revertWithoutProbes() error {
	cfg := w.config(Revert)
	cfg.StartProbes = func(context.Context, string, []string) (Prober, error) { return nil, errors.New("no image") }
	return Run(background, cfg)
}

// installedNow gives the agents' DaemonSet the time at which a bubble starts.
var installedNow = []string{"{name: minato-agent,", `{creationTimestamp: "2000-01-01T00:00:00Z", name: minato-agent,`}

func TestRevertWhenNoAgentHasStarted(t *testing.T) {
	for _, layout := range []string{"plain", "with a pool"} {
		bubble(t, layout, func(t *testing.T) {
			w := newWorld(t, slices.Concat(installedNow, layouts[layout])...)
			w.set(func() { w.rules = map[string]bool{"n1 kube-proxy": true, "n2 kube-proxy": true, "n3 kube-proxy": true} })
			w.loseImage()
			start := time.Now()
			if err := w.revertWithoutProbes(); err != nil || time.Since(start) > 30*time.Second {
				t.Fatalf("after %s: %v\n%s", time.Since(start), err, &w.log)
			}
			if state := w.state(); state["serving"] != reverted || state["ConfigMap "+preflight.JournalName] != "" {
				t.Errorf("after the revert: %v", state)
			}
		})
	}
}

func TestRevertNamesTheRulesThatItCannotRemove(t *testing.T) {
	for name, prepare := range map[string]func(*world){
		"replaced pods":               func(w *world) { synctest.Sleep(time.Hour); w.loseImage() },
		"uninstalled":                 func(w *world) { w.run(Switch); w.uninstall() },
		"interrupted and uninstalled": func(w *world) { w.run(Switch); w.killedAt(Revert, 2); w.uninstall() },
	} {
		bubble(t, name, func(t *testing.T) {
			w := newWorld(t, installedNow...)
			prepare(w)
			wantError(t, w.revertWithoutProbes(), "minato's rules may be left on n1, n2, n3")
			if state := w.state(); state["serving"] != reverted ||
				strings.Contains(state["ConfigMap kubeadm-config"], "disabled") {
				t.Errorf("after the revert: %v", state)
			}
			cfg := w.config(Revert)
			cfg.Image = "another"
			if err := Run(background, cfg); err != nil || strings.Contains(w.state()["rules"], agent) {
				t.Errorf("with another image: %v, %v", err, w.state())
			}
		})
	}
}

// Agents that run stay until kube-proxy is known to have rules. kube-proxy stays too: its rules could not be removed.
func TestRevertWithoutTheImageKeepsBothProxies(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		w.run(Switch)
		w.set(func() { w.noImage = true })
		wantError(t, w.revertWithoutProbes(), "--image")
		if got, want := w.state()["serving"], beside+" "+beside+" "+beside+" coredns"; got != want {
			t.Errorf("%q serve, want %q", got, want)
		}
	})
}

func TestRevertIsNotUndoneTowardsPodsThatDoNotRun(t *testing.T) {
	for component, old := range map[preflight.Component]string{preflight.Proxy: kubeProxy, preflight.DNS: "coredns"} {
		for name, fault := range map[string]func(*world){"stuck": (*world).loseImage, "gone": (*world).uninstall} {
			bubble(t, old+" "+name, func(t *testing.T) {
				w := newWorld(t)
				w.components = []preflight.Component{component}
				w.run(Switch)
				w.killedAt(Revert, 2)
				w.set(func() { w.outage, w.stuck = true, old })
				fault(w)
				wantError(t, w.revertWithoutProbes(), "nothing was rolled back")
			})
		}
	}
}

func TestRevertRemovesTheRulesOfDeadAgentsBeforeItMovesDNS(t *testing.T) {
	for _, layout := range []string{"plain", "with a pool"} {
		bubble(t, layout, func(t *testing.T) {
			w := newWorld(t, layouts[layout]...)
			w.run(Switch)
			synctest.Sleep(time.Hour)
			w.set(func() {
				w.outage, w.stuck = true, agent
				w.delete(slices.DeleteFunc(w.pods(), func(p corev1.Pod) bool { return p.Labels[preflight.NameLabel] != agent }))
			})
			w.state()
			onlyDNS := w.config(Revert)
			onlyDNS.Components = []preflight.Component{preflight.DNS}
			wantError(t, Run(background, onlyDNS), "revert the proxy too")
			w.run(Revert)
			_, later, _ := strings.Cut(w.log.String(), "proxy: done; kube-proxy serves")
			if !strings.Contains(later, "dns: done; CoreDNS serves") || strings.Contains(w.state()["rules"], agent) {
				t.Errorf("the state is %v, after:\n%s", w.state(), &w.log)
			}
		})
	}
}

// The kubelet tries again, and a `helm upgrade` may just have corrected the image.
func TestSwitchWaitsForPodsThatCannotStartYet(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		w.loseImage()
		time.AfterFunc(20*time.Second, func() {
			w.set(func() {
				w.noImage = false
				w.delete(slices.DeleteFunc(w.pods(), isPodReady))
			})
		})
		if w.run(Switch); !strings.Contains(w.log.String(), "cannot start: container main waits (ErrImagePull)") {
			t.Errorf("the switch does not say why it waits:\n%s", &w.log)
		}
	})
}
