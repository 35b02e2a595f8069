package main

import (
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"minato/internal/agent"
)

// read reads a configuration file after the arguments of a command line.
func read(t *testing.T, content string, args ...string) (cfg agent.Config, err error) {
	t.Helper()
	file := filepath.Join(t.TempDir(), "config.yaml")
	if err := os.WriteFile(file, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
	fs := newFlagSet(&cfg)
	if err := fs.Parse(args); err != nil {
		t.Fatal(err)
	}
	err = readConfig(fs, &cfg, file)
	return cfg, err
}

func TestTheConfigurationFileHasTheFlags(t *testing.T) {
	cfg, err := read(t, `
components: [proxy, ingress]
service-cidr:
- 10.96.0.0/12
- fd00:96::/112
localhost-nodeports: true
affinity-clients: 1000
`)
	if err != nil {
		t.Fatal(err)
	}
	cidrs := []netip.Prefix{netip.MustParsePrefix("10.96.0.0/12"), netip.MustParsePrefix("fd00:96::/112")}
	if cfg.Components != (agent.Components{Proxy: true, Ingress: true}) || !slices.Equal(cfg.Proxy.ServiceCIDRs, cidrs) ||
		!cfg.Proxy.LocalhostNodePorts || cfg.Proxy.MaxAffinityClients != 1000 {
		t.Errorf("%+v", cfg)
	}
}

func TestTheCommandLineHasPriorityOverTheConfigurationFile(t *testing.T) {
	cfg, err := read(t, "components: proxy\nnode-name: two\n", "--node-name", "one")
	if err != nil || cfg.NodeName != "one" || cfg.Components != (agent.Components{Proxy: true}) {
		t.Errorf("%+v, %v", cfg, err)
	}
}

func TestErrorsInTheConfigurationFileNameTheLine(t *testing.T) {
	for content, want := range map[string]string{
		"components: proxy\ncomponent: dns\n": `config.yaml:2: unknown setting "component"; see minato-agent --help`,
		"cleanup: true\n":                     `unknown setting "cleanup"`, // would remove the rules at every start
		"affinity-clients: 0\n":               `config.yaml:1: set affinity-clients to "0": give a number from 1 to`,
		"node-name: {a: b}\n":                 "config.yaml:1: node-name must be a value or a list of values",
		"a: b: c\n":                           `config.yaml:1: invalid YAML at or after "a: b: c"`,
		"node-name: [a, b]\n":                 "config.yaml:1: node-name takes one value, not a list of 2",
		"kubeconfig: [a, b]\n":                "config.yaml:1: kubeconfig takes one value, not a list of 2",
		"dns-port: [53, 54]\n":                `config.yaml:1: set dns-port to "53,54": give a number from 1 to 65535`,
		"default-ssl-certificate: [a/b, c]\n": "config.yaml:1: set default-ssl-certificate",
		"components: []\n":                    "config.yaml:1: set components",
		"#\ntake-over-configmap: a/b\n":       "config.yaml:2: --take-over-configmap a/b needs --take-over-class",
		"share-hosts:\n":                      "config.yaml:1: share-hosts has no value",
		"heartbeat-key-file: /dev/zero\n":     "config.yaml:1: set heartbeat-key-file",
		"dns-port: 53\n---\ndns-port: 54\n":   "config.yaml:3: dns-port is already set in line 1",
	} {
		if _, err := read(t, content); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, want %s", content, err, want)
		}
	}
}

func TestSettingsMeanWhatTheirAuthorMeant(t *testing.T) {
	t.Setenv("SUDO_UID", "")
	t.Setenv("HOME", "/home/ann")
	cfg, err := read(t, `
kubeconfig: ~/lab
state-dir:
api-server: []
service-cidr:
---
node-name: 010
dns-port: 0053
share-hosts: yes
`)
	if err != nil || cfg.Kubeconfig != "/home/ann/lab" || cfg.StateDir != "/var/lib/minato-agent" ||
		len(cfg.APIServers) > 0 || cfg.NodeName != "010" || cfg.DNS.Port != 53 || !cfg.ShareHosts {
		t.Errorf("%+v, %v", cfg, err)
	}
}

// A template writes "" for a value that was not filled in.
func TestAnEmptyTextKeepsTheDefault(t *testing.T) {
	cfg, err := read(t, `{state-dir: "", cluster-domain: "", metrics-address: ""}`)
	if err != nil || cfg.StateDir != "/var/lib/minato-agent" || cfg.DNS.Domain != "cluster.local" ||
		cfg.MetricsAddr.String() != "127.0.0.1" {
		t.Errorf("%+v, %v", cfg, err)
	}
}
