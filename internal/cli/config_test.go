package cli

import (
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/pflag"

	"minato/internal/cli/client"
	"minato/test/kit/testenv"
)

func TestAFileIsNamedAlsoInErrorsAboutSeveralFlags(t *testing.T) {
	testenv.RequireContainers(t) // up checks the machine before some of its flags
	file := filepath.Join(t.TempDir(), "f.yaml")
	for content, want := range map[string]string{
		"# lab\nname: A/B":                 `f.yaml:2: name: invalid --name "A/B"`,
		"nodes: 2\npod-cidr: 10.96.0.0/16": "f.yaml:2: pod-cidr: --pod-cidr 10.96.0.0/16 overlaps",
		"nodes: 0":                         "f.yaml:1: nodes: the cluster needs at least one node",
		"nodes: 300":                       "f.yaml:1: nodes: --pod-cidr 10.244.0.0/16 has no /24 for each of 300 nodes",
		"node: [a, a]":                     "f.yaml:1: node: two nodes are named a",
		"cluster-domain: my cluster":       `f.yaml:1: cluster-domain: invalid --cluster-domain "my cluster"`,
		"node: [" + strings.Repeat("a, ", 1001) + "]": "f.yaml:1: node: a cluster can have at most 1000 nodes",
	} {
		// The last setting is always refused, and after the others, so that no cluster ever starts.
		if err := os.WriteFile(file, []byte(content+"\nlb-range: 192.0.2.1-192.0.2.2"), 0o600); err != nil {
			t.Fatal(err)
		}
		_, err := execute("up", "--config", file, "--state-dir", t.TempDir())
		var exit *client.ExitError
		if !errors.As(err, &exit) || exit.Code != client.ExitUsage || !strings.Contains(err.Error(), want) {
			t.Errorf("%.50q: %v, want %s", content, err, want)
		}
	}
}

func TestAKubeconfigMayBeInTheHomeFolder(t *testing.T) {
	t.Setenv("SUDO_UID", "")
	t.Setenv("HOME", "/home/ann")
	file := filepath.Join(t.TempDir(), "f.yaml")
	if err := os.WriteFile(file, []byte("kubeconfig: ~/lab"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, arg := range []string{"--config=" + file, "--kubeconfig=~/lab"} {
		if cfg, err := config(t, nil, arg); err != nil || cfg.Kubeconfig != "/home/ann/lab" {
			t.Errorf("%s: %q, %v", arg, cfg.Kubeconfig, err)
		}
	}
}

func TestEveryCommandResolvesAndChecksItsKubeconfig(t *testing.T) {
	home := t.TempDir()
	t.Setenv("SUDO_UID", "")
	t.Setenv("HOME", home)
	large := filepath.Join(home, "large")
	if err := errors.Join(os.WriteFile(large, nil, 0o600), os.Truncate(large, 17<<20)); err != nil {
		t.Fatal(err)
	}
	for _, line := range []string{"explain web:80", "migrate ingress"} {
		_, err := execute(append(strings.Fields(line), "--kubeconfig=~/large")...)
		if err == nil || !strings.Contains(err.Error(), "larger than 16 MiB") {
			t.Errorf("minato %s: %v", line, err)
		}
	}
}

func TestAStartSaysWhichRememberedFlagsAreInForce(t *testing.T) {
	only := func(names ...string) func(string) bool {
		return func(name string) bool { return slices.Contains(names, name) }
	}
	for _, c := range []struct{ first, given, want string }{
		{"", "", ""},
		{"--nodes=2 --lan-access", "", "--nodes=2 --lan-access"},
		{"--nodes=2 --lan-access", "lan-access", "--nodes=2"},
		{"--ip-family=ipv6", "", "--ip-family=ipv6"},
		{"--node=a", "", "--node=a=172.30.0.11"},
	} {
		cfg, err := config(t, nil, strings.Fields(c.first)...)
		if got := strings.Join(rememberedFlags(cfg, only(c.given)), " "); err != nil || got != c.want {
			t.Errorf("after %q, with %q: %q, %v, want %q", c.first, c.given, got, err, c.want)
		}
	}
}

func TestEveryFlagThatIsRememberedCanBeNamed(t *testing.T) {
	args := strings.Fields(`--node=a=172.31.0.5,fd00:172:30::5 --ip-family=dual --node-cidr=172.31.0.0/24
		--pod-cidr=10.245.0.0/16 --service-cidr=10.112.0.0/12 --lb-range=172.31.0.100-172.31.0.110 --cluster-domain=lab
		--api-port=7443 --upstream-dns=192.0.2.53 --nodeport-addresses=172.31.0.0/24 --refuse-external-ips
		--keep-dead-connections
		--take-over-class=nginx --share-hosts --ssl-passthrough --default-ssl-certificate=a/b --access-log=json
		--trusted-proxies=192.0.2.0/24 --proxy-protocol=198.51.100.0/24 --lan-access --registry-port=5001
		--publish --lan-zone=home.arpa
		--http-engine=standard --gateway-api=false --take-over-flag=nginx:--time-buckets=1,2 --take-over-flag=--v=2
		--take-over-default=proxy-body-size=1m --shutdown-grace=5m0s --disable-svc-external-name --network-policy=audit
		--event-ttl=2h0m0s
		--kubeconfig=/lab --take-over-configmap=a/b --certificate-lifetime=720h0m0s --registry-hosts=` + t.TempDir())
	others := []string{"config", "detach", "replace", "log-level", "nodes", "host"} // the last two exclude some of args
	newUpCommand(new(upFlags)).Flags().VisitAll(func(f *pflag.Flag) {
		has := func(arg string) bool { return strings.HasPrefix(arg+"=", "--"+f.Name+"=") }
		if !slices.Contains(others, f.Name) && !slices.ContainsFunc(args, has) {
			t.Errorf("add --%s to flagsOf and to this test", f.Name)
		}
	})
	first, err := config(t, nil, args...)
	if err != nil {
		t.Fatal(err)
	}
	named := rememberedFlags(first, func(string) bool { return false })
	if again, err := config(t, nil, named...); err != nil || !reflect.DeepEqual(again, first) {
		t.Errorf("%q make\n%+v, %v, want\n%+v", named, again, err, first)
	}
}
