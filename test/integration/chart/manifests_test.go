package chart

import (
	"flag"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"
)

var update = flag.Bool("update", false, "write the plain manifests")

func plain(t *testing.T) installation {
	t.Helper()
	values, err := os.ReadFile("../../../deploy/plain.values")
	if err != nil {
		t.Fatal(err)
	}
	return installation{namespace: "kube-system", values: string(values)}
}

// expectCopy checks a file below deploy, which -update writes.
func expectCopy(t *testing.T, name, text string) {
	t.Helper()
	file := filepath.Join("../../../deploy", name)
	if *update {
		if err := os.WriteFile(file, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if have, err := os.ReadFile(file); string(have) != text {
		t.Errorf("deploy/%s differs from the chart (%v); run `make manifests`", name, err)
	}
}

func TestThePanelsOfThePlainDashboardAreThoseOfTheChart(t *testing.T) {
	all := installation{values: "monitoring: {dashboard: true}"}.objects(t)
	expectCopy(t, "monitoring/dashboard.json",
		get[*corev1.ConfigMap](t, all, "ConfigMap minato-system/minato-dashboard").Data["minato.json"])
}

func TestThePlainManifestsAreThoseOfTheChart(t *testing.T) {
	files, err := plain(t).files(t)
	if err != nil {
		t.Fatal(err)
	}
	delete(files, "NOTES.txt")
	for name, text := range files {
		expectCopy(t, name, "# Written by `make manifests` from the chart.\n"+text)
	}
	var kustomization struct{ Resources []string }
	text, err := os.ReadFile("../../../deploy/kustomization.yaml")
	if err == nil {
		err = yaml.Unmarshal(text, &kustomization)
	}
	slices.Sort(kustomization.Resources)
	if want := slices.Sorted(maps.Keys(files)); !slices.Equal(kustomization.Resources, want) {
		t.Errorf("kustomization.yaml has %v (%v), want %v", kustomization.Resources, err, want)
	}
}

func TestThePlainManifestsKeepTheReleasedObjectsAndHoldNoKey(t *testing.T) {
	all := plain(t).objects(t)
	released := []string{"ServiceAccount kube-system/minato-agent", "DaemonSet kube-system/minato-agent",
		"ConfigMap kube-system/minato-agent", "Service kube-system/minato-ingress", "IngressClass minato"}
	for _, name := range []string{"proxy", "leader", "loadbalancer", "ingress"} {
		released = append(released, "ClusterRole minato-"+name, "ClusterRoleBinding minato-"+name)
	}
	for _, name := range []string{"leader", "dns"} {
		released = append(released, "Role kube-system/minato-"+name, "RoleBinding kube-system/minato-"+name)
	}
	for _, key := range released {
		if all[key] == nil {
			t.Errorf("%s is missing", key)
		}
	}
	for key, object := range all {
		if object.GetObjectKind().GroupVersionKind().Kind == "Secret" {
			t.Errorf("they hold the %s", key)
		}
	}
}
