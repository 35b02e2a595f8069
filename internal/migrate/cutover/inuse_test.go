package cutover

import (
	"maps"
	"slices"
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
)

// objectsInUse lists the objects that have inUseLabel.
func (w *world) objectsInUse() []string {
	state := w.state()
	maps.DeleteFunc(state, func(_, text string) bool { return !strings.Contains(text, inUseLabel) })
	objects := slices.Collect(maps.Keys(state))

	labeled := metav1.ListOptions{LabelSelector: inUseLabel}
	for _, o := range must(w.api.CoreV1().Namespaces().List(background, labeled)).Items {
		objects = append(objects, "Namespace "+o.Name)
	}
	for _, o := range must(w.api.NetworkingV1().IngressClasses().List(background, labeled)).Items {
		objects = append(objects, "IngressClass "+o.Name)
	}
	crds := w.custom.Resource(schema.ParseGroupResource("customresourcedefinitions.apiextensions.k8s.io").WithVersion("v1"))
	if crd, err := crds.Get(background, "bgppeers.metallb.io", metav1.GetOptions{}); err == nil {
		if crd.GetLabels()[inUseLabel] != "" {
			objects = append(objects, "CRD "+crd.GetName())
		}
	}

	slices.Sort(objects)
	return objects
}

func TestTheObjectsThatMinatoTakesOverAreLabeledUntilARevert(t *testing.T) {
	create := metav1.CreateOptions{}
	for name, c := range map[string]struct {
		newWorld func(*testing.T) *world
		want     []string
	}{
		"kube-proxy and CoreDNS": {
			newWorld: func(t *testing.T) *world {
				w := newWorld(t)
				config := &corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Name: "kube-proxy"}}
				must(w.api.CoreV1().ConfigMaps("kube-system").Create(background, config, create))
				return w
			},
			want: []string{"ConfigMap coredns", "ConfigMap kube-proxy", "Service kube-dns"},
		},
		"MetalLB": {
			newWorld: func(t *testing.T) *world {
				w := newRack(t).world
				namespace := &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: "metallb-system"}}
				must(w.api.CoreV1().Namespaces().Create(background, namespace, create))
				return w
			},
			want: []string{"CRD bgppeers.metallb.io", "Namespace metallb-system"},
		},
		"ingress-nginx": {
			newWorld: func(t *testing.T) *world {
				w := newEdge(t, "--configmap=", "--default-backend-service=edge/errors, --configmap=").world
				meta, pods := metav1.ObjectMeta{Name: "errors"}, map[string]string{"app": "errors"}
				svc := &corev1.Service{ObjectMeta: meta, Spec: corev1.ServiceSpec{Selector: pods}}
				must(w.api.CoreV1().Services("edge").Create(background, svc, create))

				backend := &appsv1.Deployment{ObjectMeta: meta}
				backend.Spec.Replicas = new(int32(1))
				backend.Spec.Selector = &metav1.LabelSelector{MatchLabels: pods}
				backend.Spec.Template.Labels = pods
				backend.Spec.Template.Spec.Containers = []corev1.Container{{Name: "errors"}}
				must(w.api.AppsV1().Deployments("edge").Create(background, backend, create))
				return w
			},
			want: []string{"Deployment errors", "IngressClass nginx", "Service errors"},
		},
	} {
		bubble(t, name, func(t *testing.T) {
			w := c.newWorld(t)
			w.run(Switch)
			if got := w.objectsInUse(); !slices.Equal(got, c.want) {
				t.Errorf("after the switch, %q are labeled, want %q", got, c.want)
			}

			w.run(Revert)
			if got := w.objectsInUse(); len(got) > 0 {
				t.Errorf("after the revert, %q are labeled", got)
			}
		})
	}
}
