package main

import (
	"os"
	"slices"
	"testing"
)

// test/integration/chart checks that the chart makes this file of the values that `migrate ingress` prints.
func TestTheSettingsThatMigrateIngressPrintsAreAccepted(t *testing.T) {
	text, err := os.ReadFile("../../internal/migrate/ingress/testdata/agent.yaml")
	if err != nil {
		t.Fatal(err)
	}
	cfg, err := read(t, string(text), "--workload=ingress", "--ingress-class=external")
	if err != nil {
		t.Fatal(err)
	}
	configMap, _ := cfg.ClassConfigMap("external")
	if !cfg.TakesOver("external") || !cfg.ShareHosts || configMap.String() != "edge/outer" ||
		cfg.ClassDefaults("external")["proxy-body-size"] != "1m" ||
		!slices.Contains(cfg.ClassFlags("external"), "--time-buckets=0.1,1") {
		t.Errorf("got %+v", cfg.IngressPolicy)
	}
}
