package cutover

import (
	"strings"
	"testing"
	"testing/synctest"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/migrate/preflight"
)

// Kubespray installs a CoreDNS of its own. If the add-on were enabled, `kubeadm upgrade` would overwrite it.
func TestRevertKeepsAnAddonThatOthersHaveDisabled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "imageTag:", "disabled: true\n      imageTag:")
		w.components = []preflight.Component{preflight.DNS}
		const config = "ConfigMap kubeadm-config"
		before := w.state()[config]
		w.run(Switch)
		w.run(Revert)
		if after := w.state()[config]; after != before || !strings.Contains(w.log.String(), "dns.disabled stays true") {
			t.Errorf("got %s, want %s\n%s", after, before, &w.log)
		}
	})
}

func TestRevertLeavesTheFieldsOfMinatoDNSToHelm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "metadata: {name: minato-dns,",
			"metadata: {name: minato-dns, managedFields: [{manager: helm}, {manager: "+fieldManager+"}],")
		w.components = []preflight.Component{preflight.DNS}
		w.run(Switch)
		w.run(Revert)
		d := must(w.api.AppsV1().Deployments(preflight.SystemNamespace).Get(background,
			preflight.DNSWorkloadName, metav1.GetOptions{}))
		if len(d.ManagedFields) != 1 || d.ManagedFields[0].Manager != "helm" {
			t.Errorf("the fields belong to %v", d.ManagedFields)
		}
	})
}

func TestOnlyTalosLosesTheLabelsOfStoppedWorkloads(t *testing.T) {
	for system, hidden := range map[string]bool{"Debian": false, "Talos (v1.13.9)": true} {
		bubble(t, system, func(t *testing.T) {
			w := newWorld(t, "status: {conditions", "status: {nodeInfo: {osImage: "+system+"}, conditions",
				"name: kube-proxy, namespace", "name: kube-proxy, labels: {k8s-app: counted}, namespace",
				"name: coredns, namespace", "name: coredns, labels: {k8s-app: counted}, namespace")
			before := w.state()
			w.run(Switch)
			switched := w.state()
			w.run(Revert)
			for _, key := range []string{"DaemonSet kube-proxy", "Deployment coredns"} {
				if strings.Contains(switched[key], "k8s-app:counted") == hidden || w.state()[key] != before[key] {
					t.Errorf("%s was\n%s\nthen\n%s\nand is\n%s", key, before[key], switched[key], w.state()[key])
				}
			}
		})
	}
}
