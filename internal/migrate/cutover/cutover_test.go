package cutover

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"minato/internal/migrate/preflight"
)

const (
	beside   = "kube-proxy+minato-agent"
	switched = "minato-agent minato-agent minato-agent minato-dns"
	reverted = "kube-proxy kube-proxy kube-proxy coredns"
)

const chartLabels = "labels: {helm.sh/chart: coredns-1.46.2, app.kubernetes.io/instance: dns}"

// layouts are replacements in testdata/cluster.yaml.
var layouts = map[string][]string{
	"plain": nil,
	"moved to the agents by hand": {
		"targetPort: 53}], selector: {k8s-app: kube-dns}", "targetPort: 10053}], trafficDistribution: PreferSameNode, " +
			"selector: {app.kubernetes.io/name: minato-agent}",
		"replicas: 3", "replicas: 0", "--target=", "--other=",
		"nodeSelector: {os: linux}", `nodeSelector: {os: linux, kube-proxy: "off"}`,
	},
	"CoreDNS's chart": {
		"{k8s-app: kube-dns}", "{k8s-app: kube-dns, app.kubernetes.io/name: coredns, app.kubernetes.io/instance: dns}",
		"coredns, namespace: kube-system", "coredns, namespace: kube-system, " + chartLabels,
		"kube-dns, namespace: kube-system", "kube-dns, namespace: kube-system, " + chartLabels,
	},
	"with a pool": {"# more", "---\n{apiVersion: v1, kind: ConfigMap, " +
		"metadata: {name: config, namespace: metallb-system}, data: {config: 'address-pools: []'}}"},
}

func bubble(t *testing.T, name string, f func(*testing.T)) {
	t.Run(name, func(t *testing.T) { synctest.Test(t, f) })
}

func same(t *testing.T, w *world, want, got map[string]string) {
	t.Helper()
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("the cluster differs (-want +got):\n%s\n%s", diff, &w.log)
	}
}

func wantError(t *testing.T, err error, words string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), words) {
		t.Fatalf("got the error %v, want one with %q", err, words)
	}
}

func TestSwitchAndRevert(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		before := w.state()
		w.run(Switch)
		after := w.state()
		if want := []string{
			beside + " " + beside + " " + beside + " coredns", beside + " minato-agent " + beside + " coredns",
			"minato-agent minato-agent minato-agent coredns", "minato-agent minato-agent minato-agent coredns", switched,
		}; !slices.Equal(w.verified, want) {
			t.Errorf("verified %q, want %q", w.verified, want)
		}
		if after["serving"] != switched || strings.Contains(after["rules"], kubeProxy) || w.created[kubeProxy] != 3 ||
			strings.Replace(after["Service kube-dns"], inUseLabel+":true", "", 1) != before["Service kube-dns"] ||
			!strings.Contains(after["ConfigMap kubeadm-config"],
				`dns:\n  disabled: true\n  imageTag: v1.12.1 # ours\nproxy: {disabled: true}`) {
			t.Errorf("after the switch, and %d pods of kube-proxy: %v", w.created[kubeProxy], after)
		}
		w.run(Switch)
		same(t, w, after, w.state())

		w.run(Revert)
		if w.created["EndpointSlice "+fieldManager+"-ipv6"] < 2 {
			t.Errorf("kube-proxy was not woken after the first node and after the others: %v", w.created)
		}
		want := maps.Clone(before)
		want["serving"], want["rules"] = reverted, "[n1 kube-proxy n2 kube-proxy n3 kube-proxy]"
		want["DaemonSet minato-agent"] = strings.Replace(before["DaemonSet minato-agent"], `"resources":{}}]`,
			`"resources":{}}],"nodeName":"`+preflight.StoppedNodeName+`"`, 1)
		delete(want, "pods map[app.kubernetes.io/name:minato-agent]")
		same(t, w, want, w.state())
		w.run(Switch)
		same(t, w, after, w.state())
	})
}

func TestCoreDNSsChartGetsItsSelectorBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, layouts["CoreDNS's chart"]...)
		w.components = []preflight.Component{preflight.DNS}
		before := w.state()
		w.run(Switch)
		if now := w.state(); !strings.HasSuffix(now["serving"], " minato-dns") ||
			!strings.Contains(now["Service kube-dns"], `"selector":{"k8s-app":"kube-dns"}`) {
			t.Errorf("after the switch: %v", now)
		}
		w.run(Revert)
		same(t, w, before, w.state())
		for _, want := range []string{"now give the Helm release dns the values `{replicaCount: 0, " +
			"service: {selector: {k8s-app: kube-dns}}, autoscaler: {enabled: false}}`", "its former values"} {
			if !strings.Contains(w.log.String(), want) {
				t.Errorf("the output lacks %q:\n%s", want, &w.log)
			}
		}
	})
}

func TestAFailedMoveIsUndone(t *testing.T) {
	for _, c := range []struct {
		layout    string
		direction Direction
		component preflight.Component
		fault     func(*world)
		want      string
	}{
		{"plain", Switch, preflight.Proxy, func(w *world) { w.broken = agent }, "n2 without kube-proxy is worse"},
		{"plain", Switch, preflight.DNS, func(w *world) { w.broken = preflight.DNSWorkloadName }, "pod minato-dns-"},
		{"plain", Revert, preflight.Proxy, func(w *world) { w.broken = kubeProxy }, "n2 without minato-agent is worse"},
		{"plain", Revert, preflight.Proxy, func(w *world) { w.stuck = kubeProxy }, "wait for kube-proxy on n2"},
		{"plain", Revert, preflight.Proxy, func(w *world) { w.silent = true }, "kube-proxy has no rules"},
		{"plain", Revert, preflight.DNS, func(w *world) { w.broken = "coredns" }, "pod coredns-"},
		{"plain", Revert, preflight.DNS, func(w *world) { w.stuck = "coredns" }, "is not ready"},
		{"CoreDNS's chart", Switch, preflight.DNS, func(w *world) {
			w.broken = preflight.DNSWorkloadName
		}, "pod minato-dns-"},
		{"CoreDNS's chart", Revert, preflight.DNS, func(w *world) { w.broken = "coredns" }, "pod coredns-"},
		{"with a pool", Revert, preflight.Proxy, func(w *world) { w.broken = kubeProxy }, "n2 without minato-agent"},
		{"moved to the agents by hand", Switch, preflight.DNS, func(w *world) {
			w.broken = preflight.DNSWorkloadName
		}, "is worse"},
	} {
		bubble(t, fmt.Sprint(c.layout, " ", c.direction, " ", c.component), func(t *testing.T) {
			w := newWorld(t, layouts[c.layout]...)
			if c.direction == Revert {
				w.run(Switch)
			}
			before := w.state()
			w.set(func() { c.fault(w) })
			cfg := w.config(c.direction)
			cfg.Components = []preflight.Component{c.component}
			err := Run(background, cfg)
			wantError(t, err, "the migration was rolled back")
			wantError(t, err, c.want)
			same(t, w, before, w.state())
		})
	}
}

// A fault that only the last round of probes finds is undone too, when all nodes and pods have moved.
func TestALateFailureIsUndone(t *testing.T) {
	for name, layout := range layouts {
		for component, program := range map[preflight.Component]string{preflight.Proxy: agent,
			preflight.DNS: preflight.DNSWorkloadName} {
			if component == preflight.Proxy && name != "plain" {
				continue
			}
			bubble(t, name+" "+program, func(t *testing.T) {
				w := newWorld(t, layout...)
				before := w.state()
				cfg := w.config(Switch)
				cfg.Components = []preflight.Component{component}
				cfg.Client = w.client(func() error {
					if log := w.log.String(); strings.Contains(log, "from n1") || strings.Contains(log, "to all pods") {
						w.broken = program
					}
					return nil
				})
				wantError(t, Run(background, cfg), "the migration was rolled back: "+string(component)+" without")
				same(t, w, before, w.state())
			})
		}
	}
}

// The probes after an interruption are compared with those from before the first run, when the node still worked.
func TestAContinuedMoveKeepsItsBaseline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		before := w.state()
		w.set(func() { w.broken = agent })
		w.killedAt(Switch, 5)
		if now := w.state()["serving"]; !strings.Contains(now, " minato-agent ") {
			t.Fatalf("the run was killed before the first node had moved: %s", now)
		}
		wantError(t, Run(background, w.config(Switch)), "the migration was rolled back")
		same(t, w, before, w.state())
	})
}

func TestAdviceAfterAnInterruptionNamesAllComponents(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const want = "minato migrate cluster --switch proxy,dns"
		w := newWorld(t)
		w.killedAt(Switch, 5)
		next := preflight.Check(must(preflight.Read(background, w.api))).NextCommand
		if next != want || !strings.Contains(w.log.String(), "resume it with `"+want+"`") {
			t.Errorf("the check advises %q, and the run:\n%s", next, &w.log)
		}
		if w.run(Switch); strings.Contains(w.log.String(), "finish it with") {
			t.Errorf("the run that finishes the move asks for it:\n%s", &w.log)
		}
	})
}

func TestARevertEndsWithAWarningAboutUninstalling(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, layouts["with a pool"]...)
		w.run(Revert)
		if _, last, _ := strings.Cut(w.log.String(), "proxy: done"); !strings.Contains(last, "when you uninstall") {
			t.Error(&w.log)
		}
	})
}

func TestTwoRunsDoNotWorkAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		first := make(chan error)
		go func() { first <- Run(background, w.config(Switch)) }()
		synctest.Sleep(time.Second)
		second := w.config(Revert)
		second.Progress = &strings.Builder{}
		wantError(t, Run(background, second), "another migration is in progress")
		if err := <-first; err != nil || w.state()["serving"] != switched {
			t.Errorf("the first run: %v", err)
		}

		go func() { first <- Run(background, w.config(Revert)) }()
		synctest.Sleep(time.Second)
		must(w.api.CoordinationV1().Leases(preflight.SystemNamespace).Patch(background,
			preflight.JournalName, types.MergePatchType,
			[]byte(`{"spec":{"holderIdentity":"other"}}`), metav1.PatchOptions{}))
		wantError(t, <-first, "another run has taken the lock")
	})
}

func TestCtrlCLeavesNoStaleRules(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		ctx, interrupt := context.WithCancel(background)
		defer interrupt()
		cfg := w.config(Switch)
		cfg.Client = w.client(func() error {
			if strings.Contains(w.log.String(), "from n2") {
				interrupt()
			}
			return nil
		})
		wantError(t, Run(ctx, cfg), "context canceled")
		state := w.state()
		if _, locked := state["Lease "+preflight.JournalName]; locked || strings.Contains(state["rules"], "n2 kube-proxy") ||
			!strings.Contains(state["rules"], "n1 kube-proxy") {
			t.Errorf("after Ctrl-C: %v", state)
		}
	})
}

func TestAClusterThatWasMovedByHand(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, append(slices.Clone(layouts["moved to the agents by hand"]), "# more",
			"---\n{apiVersion: v1, kind: Service, metadata: {name: kube-dns-upstream, namespace: kube-system}, "+
				"spec: {ports: [{port: 53, targetPort: 10053}], selector: {app.kubernetes.io/name: minato-agent}}}")...)
		for _, c := range [][2]string{{string(Switch), switched}, {string(Revert), reverted}} {
			if w.run(Direction(c[0])); w.state()["serving"] != c[1] ||
				strings.Contains(w.state()["Service kube-dns-upstream"], agent) {
				t.Errorf("after the %s: %v", c[0], w.state())
			}
		}
	})
}

func TestRevertLeavesTheAgentsTheirOtherJobs(t *testing.T) {
	for layout, job := range map[string]string{"with a pool": "loadbalancer", "moved to the agents by hand": "dns"} {
		bubble(t, job, func(t *testing.T) {
			w := newWorld(t, layouts[layout]...)
			cfg := w.config(Revert)
			cfg.Components = []preflight.Component{preflight.Proxy}
			if err := Run(background, cfg); err != nil {
				t.Fatal(err)
			}
			state := w.state()
			if strings.Contains(state["rules"], agent) || state["pods map[app.kubernetes.io/name:minato-agent]"] != "***" ||
				!strings.Contains(state["DaemonSet minato-agent"], `"--components=`+job+`"`) {
				t.Errorf("after the revert: %v", state)
			}
		})
	}
}

func TestRevertAfterMinatoWasUninstalled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		w.run(Switch)
		w.set(func() {
			w.outage = true
			_ = w.api.AppsV1().DaemonSets(preflight.SystemNamespace).Delete(background, agent, metav1.DeleteOptions{})
			_ = w.api.AppsV1().Deployments(preflight.SystemNamespace).Delete(background, preflight.DNSWorkloadName,
				metav1.DeleteOptions{})
			w.delete(w.pods())
		})
		w.run(Revert)
		if state := w.state(); state["serving"] != reverted || strings.Contains(state["rules"], agent) {
			t.Errorf("after the revert: %v", state)
		}
	})
}

func TestRefusalsChangeNothing(t *testing.T) {
	for want, c := range map[string]struct {
		direction Direction
		node      string
		replace   []string
	}{
		"dns64":                         {Switch, "", []string{"kubernetes cluster.local", "dns64"}},
		"not Ready: n3":                 {Switch, "", []string{`n3, labels: {os: linux}}, status`, `n3}, spec`}},
		`"n9" is not a Linux node`:      {Switch, "n9", nil},
		"minato-agent is not installed": {Switch, "", []string{"name: minato-agent", "name: other"}},
		"DNS pods are not installed":    {Switch, "", []string{"name: minato-dns", "name: other"}},
		"without the component proxy":   {Switch, "", []string{"name: agent,", "name: agent, args: [--components=dns],"}},
		"no kube-proxy was found":       {Revert, "", []string{"[{name: kube-proxy}]", "[{name: other}]"}},
	} {
		bubble(t, want, func(t *testing.T) {
			w := newWorld(t, c.replace...)
			cfg := w.config(c.direction)
			cfg.FirstNode, cfg.Client = c.node, w.client(func() error { t.Error("a write"); return nil })
			wantError(t, Run(background, cfg), want)
		})
	}
}

func TestASwitchStopsIfProbesFailBeforeIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		w.components = []preflight.Component{preflight.Proxy}
		w.set(func() { w.broken = "coredns" })
		before, cfg := w.state(), w.config(Switch)
		wantError(t, Run(background, cfg), "1 of 4 probes fail already")
		same(t, w, before, w.state())
		if cfg.Force = true; Run(background, cfg) != nil || w.state()["serving"] == before["serving"] {
			t.Errorf("--force has not switched:\n%s", &w.log)
		}
	})
}

func TestUninstallingIsRefusedExactlyWhileMinatoServes(t *testing.T) {
	guarded := func(w *world) bool { _, bound := w.state()["Binding minato-serves-proxy"]; return bound }
	bubble(t, "from kube-proxy", func(t *testing.T) {
		w := newWorld(t)
		for _, d := range []Direction{Switch, Switch, Revert} {
			if w.run(d); guarded(w) != (d == Switch) {
				t.Errorf("after a %s, the guard is bound: %t", d, guarded(w))
			}
		}
	})
	// No revert could remove the guard here.
	bubble(t, "without kube-proxy", func(t *testing.T) {
		w := newWorld(t, layouts["moved to the agents by hand"]...)
		w.components = []preflight.Component{preflight.Proxy}
		cfg, writes := w.config(Switch), 0
		cfg.Client = w.client(func() error {
			if writes++; writes == 2 { // after the lock and the first probes
				w.broken = agent
			}
			return nil
		})
		if err := Run(background, cfg); err == nil || guarded(w) {
			t.Errorf("a switch that ends with the error %v has bound the guard: %t", err, guarded(w))
		}
		w.set(func() { w.broken = "" })
		if w.run(Switch); !guarded(w) {
			t.Error("a switch that succeeds has not bound the guard")
		}
	})
}
