package chart

import (
	"os"
	"regexp"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/yaml"
)

func rulesOf(t *testing.T, values string) string {
	t.Helper()
	text, err := yaml.Marshal(get[*unstructured.Unstructured](t, installation{values: values}.objects(t),
		"PrometheusRule minato-system/minato"))
	if err != nil {
		t.Fatal(err)
	}
	return strings.Join(strings.Fields(string(text)), " ")
}

func TestTheManualHasEveryAlertAndEveryMetricOfOne(t *testing.T) {
	rules := rulesOf(t, "monitoring: {alerts: true, trafficAlerts: true}")
	for page, pattern := range map[string]string{"operate/monitoring.md": `Minato\w+`,
		"reference/metrics.md": `minato_\w+`} {
		text, err := os.ReadFile("../../../docs/" + page)
		names := regexp.MustCompile(pattern).FindAllString(rules, -1)
		if err != nil || len(names) < 10 {
			t.Fatalf("found %v in the rules; %v", names, err)
		}
		for _, name := range names {
			if !regexp.MustCompile("`" + name + "[`{]").Match(text) {
				t.Errorf("%s lacks %s", page, name)
			}
		}
	}
}

func TestAlertsForTrafficAreOptional(t *testing.T) {
	for values, want := range map[string]bool{
		"alerts: true":                      false,
		"alerts: true, trafficAlerts: true": true,
		"alerts: true, trafficAlerts: true, disabledAlerts: [MinatoRouteFailing]": false,
		"alerts: true, disabledAlerts: [MinatoRouteFailing]":                      false,
	} {
		if got := strings.Contains(rulesOf(t, "monitoring: {"+values+"}"), "MinatoRouteFailing"); got != want {
			t.Errorf("with %s, the rules have the alert: %t", values, got)
		}
	}

	_, err := installation{values: "monitoring: {trafficAlerts: true}"}.files(t)
	if err == nil || !strings.Contains(err.Error(), "needs monitoring.alerts") {
		t.Errorf("without alerts, the error is %v", err)
	}
}

func TestOnlyJobsThatAreInstalledCanBeMissed(t *testing.T) {
	rules := rulesOf(t, `{monitoring: {alerts: true, disabledAlerts: [MinatoPoolFull]}, agent: {components: [proxy]},
  ingress: {classes: {minato: null, inner: {}, idle: {replicas: 0}}}}`)
	for text, want := range map[string]bool{`component="proxy"`: true, `class="inner"`: true, `class="idle"`: false,
		`class="minato"`: false, `component="loadbalancer"`: false, "MinatoPoolFull": false} {
		if strings.Contains(rules, text) != want {
			t.Errorf("the rules have %s: %t", text, !want)
		}
	}
}

func TestMonitorsOpenTheMetricsAndHaveTheLabelsOfPrometheus(t *testing.T) {
	all := installation{values: "monitoring: {monitors: true, labels: {release: stack}}"}.objects(t)
	for _, key := range []string{"ServiceMonitor minato-system/minato-agent", "PodMonitor minato-system/minato-pods"} {
		if got := get[*unstructured.Unstructured](t, all, key).GetLabels(); got["release"] != "stack" {
			t.Errorf("%s has the labels %v", key, got)
		}
	}
	config := get[*corev1.ConfigMap](t, all, "ConfigMap minato-system/minato-agent").Data["agent.yaml"]
	if !strings.Contains(config, "metrics-address: 0.0.0.0") {
		t.Errorf("the agents have %s", config)
	}
}

func TestHelmTakesOverTheSettingThatTheMonitorsHaveMade(t *testing.T) {
	applied := []string{configMap("minato-system/minato-agent", "agent.yaml", "metrics-address: 0.0.0.0")}
	for values, refused := range map[string]bool{"monitoring: {monitors: true}": false, "": true} {
		if _, err := (installation{values: values, cluster: applied}).files(t); (err != nil) != refused {
			t.Errorf("with the values %q: %v", values, err)
		}
	}
}
