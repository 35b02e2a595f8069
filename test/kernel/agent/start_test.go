//go:build linux

package agent_test

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/yaml"

	"minato/test/kit/agenttest"
	"minato/test/kit/fakeapi"
	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
)

// awaitPorts waits until exactly the wanted ones among some ports are open on the node.
func (w *world) awaitPorts(want map[string]bool) {
	w.t.Helper()
	poll.OK(w.t, func() error {
		open := netnstest.Run(w.t, w.node, "ss", "-Hltun")
		for port, wanted := range want {
			if strings.Contains(open, port+" ") != wanted {
				return fmt.Errorf("%s should be open: %t\n%s", port, wanted, open)
			}
		}
		return nil
	})
}

// shipped decodes the last document of a file in deploy.
func shipped[T any](t *testing.T, file string) (object T) {
	t.Helper()
	text, err := os.ReadFile(filepath.Join("../../../deploy", file))
	if err != nil {
		t.Fatal(err)
	}
	documents := strings.Split(string(text), "\n---\n")
	if err := yaml.UnmarshalStrict([]byte(documents[len(documents)-1]), &object); err != nil {
		t.Fatal(err)
	}
	return object
}

// shippedArgs returns the arguments of the DaemonSet, with the files of its ConfigMap and of the heartbeat Secret.
func shippedArgs(t *testing.T, components []string) (args []string) {
	t.Helper()
	const all = "components: [proxy, dns, loadbalancer, ingress]"
	dir, config := t.TempDir(), shipped[corev1.ConfigMap](t, "config.yaml").Data["agent.yaml"]
	if !strings.Contains(config, all) {
		t.Fatalf("the ConfigMap has no line %q", all)
	}
	config = strings.Replace(config, all, "components: ["+strings.Join(components, ", ")+"]", 1)
	if err := errors.Join(os.WriteFile(filepath.Join(dir, "agent.yaml"), []byte(config), 0o600),
		os.WriteFile(filepath.Join(dir, "key"), []byte(strings.Repeat("k", 32)), 0o600)); err != nil {
		t.Fatal(err)
	}
	mounts := strings.NewReplacer("/etc/minato-agent", dir, "/etc/minato-heartbeat", dir, "$(NODE_NAME)", "node1")
	for _, arg := range shipped[appsv1.DaemonSet](t, "agent.yaml").Spec.Template.Spec.Containers[0].Args {
		args = append(args, mounts.Replace(arg))
	}
	return args
}

const heartbeatPort = ":10262"

func TestEveryCombinationOfComponentsRunsWithTheShippedConfiguration(t *testing.T) {
	for set := 1; set < 16; set++ {
		var components []string
		has := map[string]bool{}
		for i, name := range []string{"proxy", "dns", "loadbalancer", "ingress"} {
			if set>>i&1 == 1 {
				components, has[name] = append(components, name), true
			}
		}
		t.Run(strings.Join(components, ","), func(t *testing.T) {
			t.Parallel()
			w := newWorld(t)
			w.endpoints(one)
			a := w.run(shippedArgs(t, components)...)
			a.AwaitLog(`minato-agent runs.* components=` + strings.Join(components, ",") + `\n`)
			w.awaitPorts(map[string]bool{"*:10256": true, ":10249": true, heartbeatPort: true, ":10053": has["dns"]})
			poll.OK(t, func() error {
				metrics := w.get("127.0.0.1:10249/metrics")
				for component, sign := range map[string]string{"proxy": "minato_nftables_elements{",
					"dns": "coredns_build_info{", "ingress": "minato_ingress_active_requests ",
					"loadbalancer": `minato_applied_revision{component="arp`} {
					if strings.Contains(metrics, sign) != has[component] {
						return fmt.Errorf("%s should be among the metrics: %t", sign, has[component])
					}
				}
				return nil
			})
			if has["proxy"] {
				w.eventually(one)
			}
			a.AwaitLog("")
		})
	}
}

func TestHealthChecksAreAnsweredAtEveryAddress(t *testing.T) {
	w := newWorld(t)
	netnstest.Run(t, w.node, "ip", "address", "add", "192.0.2.7/32", "dev", "lo") // the Node object does not have it
	w.run("--node-name=node1")
	w.awaitPorts(map[string]bool{":10256": true})
	for _, addr := range []string{"192.0.2.7", nodeAddr, "127.0.0.1", "[::1]"} {
		if got := w.get(addr + ":10256/livez"); !strings.Contains(got, `"healthy":true`) {
			t.Errorf("%s: %s", addr, got)
		}
	}
}

func TestTheAgentRunsWithoutAWritableStateFolder(t *testing.T) {
	at := agenttest.Binary(t)
	for name, c := range map[string]struct {
		flags  uintptr
		folder string
	}{"missing": {unix.MS_RDONLY, "state"}, "read-only": {unix.MS_RDONLY, ""}, "full": {}} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			disk, folder := w.state, filepath.Join(w.state, c.folder)
			if err := unix.Mount("tmpfs", disk, "tmpfs", c.flags, "size=4k"); err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { _ = unix.Unmount(disk, unix.MNT_DETACH) })
			if os.WriteFile(filepath.Join(disk, "filler"), make([]byte, 1<<20), 0o600) == nil {
				t.Fatal("the disk has room")
			}
			w.state = folder
			w.endpoints(one)
			a := w.run("--node-name=node1")
			a.AwaitLog(`WARN msg="cannot write to the state folder.* folder=` + folder)
			a.AwaitLog("components=proxy,dns,loadbalancer,ingress")
			w.eventually(one)
			w.awaitPorts(map[string]bool{":10053": true, ":10256": true})
			poll.OK(t, func() error {
				_, err := netnstest.TryRun(w.node, at, "--state-dir", folder, "--started")
				return err
			})
		})
	}
}

func TestTheAgentForwardsWithoutItsNodeAndDoesTheRestWhenItIsThere(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.endpoints(one)
	a := w.run("--node-name=late")
	a.AwaitLog(`WARN msg="the cluster has no Node of this name.* node=late`)
	w.eventually(one)
	w.awaitPorts(map[string]bool{":10256": true, ":10053": false})
	w.api.Delete(&corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: "node1"}})
	w.api.Set(&corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: "late"},
		Status: corev1.NodeStatus{Addresses: []corev1.NodeAddress{{Type: corev1.NodeInternalIP, Address: nodeAddr}}}})
	w.awaitPorts(map[string]bool{":10256": true, ":10053": true})
	w.endpoints(two)
	w.eventually(two)
}

// replaceAPI answers the requests for the API with a handler.
func (w *world) replaceAPI(h http.HandlerFunc) {
	w.t.Helper()
	w.stopAPI()
	fakeapi.Serve(w.t, w.node, "127.0.0.1:6443", h)
}

// useUnknownCertificate serves the API over TLS, with a certificate that the kubeconfig does not trust.
func (w *world) useUnknownCertificate() {
	w.t.Helper()
	w.stopAPI()
	listener := fakeapi.Listen(w.t, w.node, "127.0.0.1:6443")
	server := &httptest.Server{Listener: listener, Config: &http.Server{Handler: w.api}}
	server.StartTLS()
	w.t.Cleanup(server.Close)
	w.kubeconf = fakeapi.WriteKubeconfig(w.t, server.URL)
}

func TestTheRightsOfKubeProxyAreEnoughWithoutAChoiceOfComponents(t *testing.T) {
	w := newWorld(t)
	w.endpoints(one)
	allowed := regexp.MustCompile(`/(services|nodes|nodes/.*|namespaces|endpointslices)$`)
	w.replaceAPI(func(out http.ResponseWriter, r *http.Request) {
		if allowed.MatchString(r.URL.Path) {
			w.api.ServeHTTP(out, r)
		} else {
			out.WriteHeader(http.StatusForbidden)
		}
	})
	a := w.run("--node-name=node1")
	a.AwaitLog(`WARN msg="the account lacks the rights.* running=proxy\n`)
	w.eventually(one)
}

func TestAnAgentSaysWhyItCannotUseTheAPI(t *testing.T) {
	for want, breakAPI := range map[string]func(*world){
		"connection refused": func(w *world) { w.stopAPI() },
		"no response": func(w *world) {
			w.replaceAPI(func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })
		},
		"401 Unauthorized": func(w *world) {
			w.replaceAPI(func(out http.ResponseWriter, _ *http.Request) {
				out.WriteHeader(http.StatusUnauthorized)
			})
		},
		"certificate signed by unknown authority": (*world).useUnknownCertificate,
	} {
		t.Run(want, func(t *testing.T) {
			t.Parallel()
			w := newWorld(t)
			breakAPI(w)
			a := w.run("--node-name=node1")
			a.AwaitLog(`WARN msg="[^"]*API[^"]*" address=127.0.0.1:6443 error=".*` + want)
			w.awaitPorts(map[string]bool{":10256": true}) // by now, a dozen watches have failed, most of them twice
			if log := a.Log(); strings.Count(log, "\n") > 8 {
				t.Error("the log is flooded")
			}
		})
	}
}
