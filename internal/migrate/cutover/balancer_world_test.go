package cutover

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	admissionv1 "k8s.io/api/admissionregistration/v1"
	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"minato/internal/apply/status"
	"minato/internal/inspect/report"
	"minato/internal/migrate/preflight"
	"minato/internal/source"
	"minato/test/kit/preflighttest"
)

const metalLB, minato = "MetalLB", "minato"

const revisionLabel = appsv1.DefaultDaemonSetUniqueLabelKey

func revision(template string) string { return fmt.Sprint(crc32.ChecksumIEEE([]byte(template))) }

// rack is a world with MetalLB and a router. After each step it checks that at most one node has lost its session, and
// that no webhook would block a change.
type rack struct {
	*world
	holders  map[string]string    // the program that has the session of each node
	speaking map[string]time.Time // since when an agent wants a session
	refused  map[string]bool      // "NODE PROGRAM" gets no session
	routes   int                  // that minato sends
	unasked  bool                 // the agents do not answer
	lost     map[string]int       // how often a node has lost its session
}

func newRack(t *testing.T, replace ...string) *rack {
	r := &rack{holders: map[string]string{}, speaking: map[string]time.Time{}, refused: map[string]bool{}, routes: 1,
		lost:  map[string]int{},
		world: newWorld(t, "# more", strings.NewReplacer(replace...).Replace(preflighttest.MetalLBManifests))}
	r.set(func() {
		r.components, r.more, r.agents, r.outage = []preflight.Component{preflight.LoadBalancer}, r.stepRack, r, true
	})
	time.Sleep(2500 * time.Millisecond)
	r.set(func() { r.outage = false })
	return r
}

// connectTime is longer than all fixed pauses of a move, so a move that does not wait for sessions is noticed.
const connectTime = 12 * time.Second

func (r *rack) stepRack(pods []corev1.Pod) {
	r.keepRevisions(pods)
	rival := slices.ContainsFunc(pods, func(p corev1.Pod) bool {
		return source.HasMetalLBLabel(p.Labels) && isPodReady(p)
	})
	runs := func(name, node string) bool {
		return slices.ContainsFunc(pods, func(p corev1.Pod) bool {
			return owner(p) == name && p.Spec.NodeName == node && isPodReady(p)
		})
	}
	_, err := r.api.AppsV1().DaemonSets("metallb-system").Get(background, "frr", metav1.GetOptions{})
	holder := map[bool]string{true: "frr", false: "speaker"}[err == nil]
	var without []string
	for _, n := range must(r.api.CoreV1().Nodes().List(background, all)).Items {
		wants := ""
		switch {
		case runs(holder, n.Name):
			wants = metalLB
		case runs(agent, n.Name) && (!rival || preflight.IsNodeTakenOver(&n) && !runs("speaker", n.Name)):
			wants = minato
		}
		if len(r.holders) == 3 && r.holders[n.Name] != wants {
			r.connect(n.Name, wants)
		} else if r.holders[n.Name] = wants; r.refused[n.Name+" "+wants] {
			r.holders[n.Name] = ""
		}
		if r.holders[n.Name] == "" && !(r.refused[n.Name+" "+metalLB] && r.refused[n.Name+" "+minato]) {
			without = append(without, n.Name)
		}
	}
	if len(without) > 1 && !r.outage {
		r.t.Errorf("%v have no session", without)
	}
	if r.webhookPolicy() == admissionv1.Fail && !runs("controller", "n1") && !r.outage {
		r.t.Error("the webhook blocks all changes")
	}
}

// connect ends the session of a node, and gives it to a program after connectTime.
func (r *rack) connect(node, program string) {
	if r.holders[node] != "" {
		r.lost[node]++
		r.holders[node], r.speaking[node] = "", time.Now()
	}
	if program == "" || r.refused[node+" "+program] {
		r.speaking[node] = time.Now()
	} else if due := r.speaking[node].Add(connectTime); !time.Now().Before(due) {
		r.holders[node], r.busy = program, 1
	} else if r.due.IsZero() || due.Before(r.due) {
		r.due = due
	}
}

// keepRevisions is the part of the DaemonSet controller that remembers templates.
func (r *rack) keepRevisions(pods []corev1.Pod) {
	for _, d := range must(r.api.AppsV1().DaemonSets("metallb-system").List(background, all)).Items {
		template := hash(&d.Spec.Template)
		o := &appsv1.ControllerRevision{Data: runtime.RawExtension{Raw: []byte(`{"spec":{"template":` + template + "}}")},
			ObjectMeta: metav1.ObjectMeta{Name: revision(template), Labels: maps.Clone(d.Spec.Template.Labels)}}
		o.Labels[revisionLabel] = o.Name
		_, _ = r.api.AppsV1().ControllerRevisions(d.Namespace).Create(background, o, metav1.CreateOptions{})
		for _, p := range pods {
			if owner(p) == d.Name && p.Labels[revisionLabel] == "" {
				p.Labels[revisionLabel] = revision(p.Annotations["template"])
				must(r.api.CoreV1().Pods(p.Namespace).Update(background, &p, metav1.UpdateOptions{}))
			}
		}
	}
}

func (r *rack) webhookPolicy() admissionv1.FailurePolicyType {
	api := r.api.AdmissionregistrationV1().ValidatingWebhookConfigurations()
	return *must(api.Get(background, "metallb", metav1.GetOptions{})).Webhooks[0].FailurePolicy
}

func (r *rack) AgentReport(_ context.Context, node string) (*report.Pod, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	s := status.BGPSession{Peer: "router", Reason: "connection refused"}
	if r.holders[node] == minato {
		s = status.BGPSession{Peer: "router", Up: true, Routes: r.routes, Since: r.speaking[node]}
	}
	return &report.Pod{Sessions: []status.BGPSession{s}}, nil
}

func (r *rack) Connections(_ context.Context, node string, port uint16) ([]report.Connection, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.unasked {
		return nil, errors.New("exec is forbidden")
	}
	router := report.Connection{LocalPort: 1, Remote: netip.MustParseAddr("192.0.2.1")}
	if r.holders[node] == "" || port != 179 { // each attempt has another port
		router.LocalPort = uint16(time.Now().Unix())
	}
	return []report.Connection{router, {LocalPort: 2, Remote: netip.MustParseAddr("192.0.2.2")}}, nil
}

func (r *rack) state() map[string]string {
	time.Sleep(connectTime)
	state := r.world.state()
	r.mu.Lock()
	defer r.mu.Unlock()
	kind := schema.ParseGroupResource("customresourcedefinitions.apiextensions.k8s.io").WithVersion("v1")
	crd := must(r.custom.Resource(kind).Get(background, preflight.BGPPeersResource, metav1.GetOptions{}))
	conversion, _, _ := unstructured.NestedMap(crd.Object, "spec", "conversion")
	state["conversion"] = fmt.Sprint(conversion, len(crd.GetAnnotations()))
	state["webhook"] = string(r.webhookPolicy())
	state["sessions"] = r.holders["n1"] + " " + r.holders["n2"] + " " + r.holders["n3"]
	return state
}
