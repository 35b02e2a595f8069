package kubeproxy

import (
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"testing"
)

func summary(c Config) string {
	proxy, _ := json.Marshal(c.Proxy)
	limits, _ := json.Marshal(c.Conntrack)
	return fmt.Sprintf("%s %s localhost=%t metrics=%s ignored=%q", proxy, limits,
		c.LocalhostNodePorts, c.MetricsAddr, c.Ignored)
}

// The file is what kube-proxy --write-config-to writes, with all its defaults.
func TestDefaultsAreNotReported(t *testing.T) {
	text, err := os.ReadFile("testdata/defaults.yaml")
	if err != nil {
		t.Fatal(err)
	}
	c, err := ParseConfig(string(text))
	if err != nil || len(c.Ignored) > 0 || *c.Conntrack.MaxPerCore != 32768 {
		t.Fatal(summary(c), err)
	}
	saved, err := ParseConfig("\ufeff" + strings.ReplaceAll(string(text), "\n", " \r\n"))
	if summary(saved) != summary(c) {
		t.Error(summary(saved), err)
	}
}

func TestSettingsAreFollowedOrReported(t *testing.T) {
	for text, wants := range map[string][]string{
		"mode: ''\nconntrack: {maxPerCore: null}": {`{"detectLocalMode":"ClusterCIDR"}`, `"MaxPerCore":null`,
			"localhost=true", "ignored=[]"},
		"clusterCIDR: 10.244.0.0/16,fd00::/56\niptables: {masqueradeAll: true, localhostNodePorts: false}": {
			`["10.244.0.0/16","fd00::/56"]`, `"masqueradeAll":true`, "localhost=false"},
		"mode: nftables\niptables: {masqueradeAll: true}": {`"nodePortAddresses":{"primary":true}}`, "localhost=false",
			"ignored=[]"},
		"mode: ipvs\nipvs: {scheduler: lc}\niptables: {masqueradeAll: true}": {
			`"masqueradeAll":true`, "ipvs.scheduler"},
		"detectLocalMode: BridgeInterface\ndetectLocal: {bridgeInterface: cni0}": {
			`"podBridgeInterface":"cni0"`},
		"mode: nftables\nnodePortAddresses: [localhost]\nfeatureGates: {KubeProxyNFTablesLocalhostNodePorts: true}": {
			`{"ranges":["127.0.0.0/8","::1/128"]}`, "localhost=true", "ignored=[]"},
		"mode: nftables\nnodePortAddresses: [127.0.0.0/8]":        {"localhost=false"},
		"mode: nftables\nnodePortAddresses: [primary, localhost]": {`{"primary":true,"ranges":["127.0.0.0/8",`},
		"mode: nftables\nnodePortAddresses: [all]":                {`{"ranges":["0.0.0.0/0","::/0"]}`, "localhost=false"},
		"featureGates: {AllowServiceExternalIPs: false}":          {`"refuseExternalIPs":true`, "ignored=[]"},
		"featureGates: {AllowServiceExternalIPs: true}":           {`"ClusterCIDR"}`, "ignored=[]"},

		"detectLocalMode: BridgeInterface":                {`"ClusterCIDR"`, "needs pod-bridge-interface"},
		"nodePortAddresses: [10.0.0.0/8]":                 {`"ranges":["10.0.0.0/8"]`},
		"nodePortAddresses: 10.0.0.0/8":                   {`"primary":true`, "wrong type"},
		"conntrack: {maxPerCore: 0, min: -1}":             {`"MaxPerCore":0,"MinEntries":null`, "conntrack.min: -1"},
		"conntrack: {udpTimeout: 1m, min: 1000000}":       {`"UDPTimeout":60000000000`, `"MinEntries":1000000`},
		"mode: ipvs\niptables: {masqueradeBit: 12}":       {"iptables.masqueradeBit: 12"},
		"mode: ipvs\niptables: {syncPeriod: 1m}":          {"ignored=[]"},
		"mode: IPVS":                                      {"localhost=false", "unknown mode"},
		"bindAddress: '::'":                               {"metrics=::1", "ignored=[]"},
		"bindAddress: '::'\nmetricsBindAddress: 0.0.0.0":  {"metrics=0.0.0.0"},
		"udpIdleTimeout: 250ms\nportRange: 1-9":           {"ignored=[]"},
		"metadata: {name: config}\nresourceContainer: x":  {"ignored=[]"},
		"metricsBindAddress: 0.0.0.0:10249":               {"metrics=0.0.0.0"},
		"metricsBindAddress: 0.0.0.0:9000":                {"metrics=invalid", "metricsBindAddress"},
		"healthzBindAddress: 10.0.0.1:80\nclusterCidr: x": {"healthzBindAddress", "clusterCidr"},
	} {
		c, err := ParseConfig("kind: KubeProxyConfiguration\n" + text)
		for _, want := range wants {
			if got := summary(c); err != nil || !strings.Contains(got, want) {
				t.Errorf("%s\nlacks %s: %s, %v", text, want, got, err)
			}
		}
	}
	for _, text := range []string{"kind: [KubeProxyConfiguration", "- KubeProxyConfiguration"} {
		if _, err := ParseConfig(text); err == nil {
			t.Errorf("%q is accepted", text)
		}
	}
}

func TestTheArgumentsOfK3sAreFollowedOrReported(t *testing.T) {
	for args, wants := range map[string][]string{
		`["agent","--kube-proxy-arg","nodeport-addresses=10.0.0.0/8,primary"]`: {`"primary":true,"ranges":["10.0.0.0/8"]`,
			`"ClusterCIDR"`, `"MaxPerCore":0`, "localhost=true", "ignored=[]"},
		`["server","--cluster-cidr","10.42.0.0/16","--kube-proxy-arg=--masquerade-all"]`: {`["10.42.0.0/16"]`,
			`"masqueradeAll":true`, "ignored=[]"},
		`["--kube-proxy-arg","conntrack-min=1","--kube-proxy-arg","metrics-bind-address=0.0.0.0"]`: {`"MinEntries":1,`,
			"metrics=0.0.0.0"},
		`["--kube-proxy-arg","feature-gates=AllowServiceExternalIPs=false,Later=true"]`: {`"refuseExternalIPs":true`,
			"featureGates.Later: true"},
		`["--kube-proxy-arg","--later=soon"]`: {"later: "},
		`["agent"]`:                           {"localhost=true", `"MaxPerCore":0`, "ignored=[]"},
		`["server","--cluster-cidr","10.42.0.0/16","--cluster-cidr","fd42::/56"]`: {`["10.42.0.0/16","fd42::/56"]`},
	} {
		c, err := ParseConfig(ConfigFromNodeArgs(NodeArgs(map[string]string{"k3s.io/node-args": args})))
		for _, want := range wants {
			if got := summary(c); err != nil || !strings.Contains(got, want) {
				t.Errorf("%s\nlacks %s: %s, %v", args, want, got, err)
			}
		}
	}
	if got := ConfigFromNodeArgs(NodeArgs(nil)); got != "" {
		t.Errorf("on another distribution, the configuration is %s", got)
	}
}

func TestLocalhostInNFTablesModeFollowsTheVersionAndTheGate(t *testing.T) {
	const named = "nodePortAddresses: [primary, localhost]\n"
	for _, c := range []struct {
		version, text string
		want          bool
	}{
		{"", named, false},
		{"v1.37.3", named, false},
		{"v1.37.3", named + "featureGates: {" + localhostNodePortsGate + ": true}", true},
		{"v1.38.0-alpha.2", named, true},
		{"v1.39.1+k3s1", named + "featureGates: null\nconntrack: {min: 2000000}", true},
		{"v1.38.0", named + "featureGates: {" + localhostNodePortsGate + ": false}", false},
		{"v1.38.0", "", false},
	} {
		got, err := ParseConfig(AddVersionDefaults("kind: KubeProxyConfiguration\nmode: nftables\n"+c.text, c.version))
		if err != nil || got.LocalhostNodePorts != c.want || len(got.Ignored) > 0 {
			t.Errorf("%s with %q: %s, %v", c.version, c.text, summary(got), err)
		}
	}
}
