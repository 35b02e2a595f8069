//go:build linux

package agent_test

import (
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/yaml"

	"minato/test/kit/netnstest"
)

// logged is an agent whose log can be read while it runs.
type logged struct {
	t     *testing.T
	file  string
	ended chan struct{}
}

// run starts an agent with the kubeconfig and the state folder of the world, and otherwise only these arguments.
func (w *world) run(args ...string) *logged {
	w.t.Helper()
	at, err := binary()
	if err != nil {
		w.t.Fatal(err)
	}
	a := &logged{w.t, filepath.Join(w.t.TempDir(), "log"), make(chan struct{})}
	log, err := os.Create(a.file)
	if err != nil {
		w.t.Fatal(err)
	}
	defer log.Close()
	cmd := exec.Command(at, append([]string{"--kubeconfig", w.kubeconf, "--state-dir", w.state}, args...)...)
	cmd.Stdout, cmd.Stderr = log, log
	if err := netnstest.Start(w.node, cmd); err != nil {
		w.t.Fatal(err)
	}
	go func() { _ = cmd.Wait(); close(a.ended) }()
	w.t.Cleanup(func() {
		_ = cmd.Process.Kill()
		<-a.ended
		if w.t.Failed() {
			w.t.Log(a.log())
		}
	})
	return a
}

func (a *logged) log() string {
	text, _ := os.ReadFile(a.file)
	return string(text)
}

// await waits until the log matches a pattern. The agent must still run.
func (a *logged) await(pattern string) {
	a.t.Helper()
	await(a.t, func() error {
		select {
		case <-a.ended:
			a.t.Fatal("the agent has ended")
		default:
		}
		if !regexp.MustCompile(pattern).MatchString(a.log()) {
			return fmt.Errorf("the log has no %s", pattern)
		}
		return nil
	})
}

// awaitPorts waits until exactly the wanted ones among some ports are open on the node.
func (w *world) awaitPorts(want map[string]bool) {
	w.t.Helper()
	await(w.t, func() error {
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
			a.await(`minato-agent runs.* components=` + strings.Join(components, ",") + `\n`)
			w.awaitPorts(map[string]bool{"*:10256": true, ":10249": true, heartbeatPort: true, ":10053": has["dns"]})
			await(t, func() error {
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
			a.await("")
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
	at, err := binary()
	if err != nil {
		t.Fatal(err)
	}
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
			a.await(`WARN msg="cannot write to the state folder.* folder=` + folder)
			a.await("components=proxy,dns,loadbalancer,ingress")
			w.eventually(one)
			w.awaitPorts(map[string]bool{":10053": true, ":10256": true})
			await(t, func() error {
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
	a.await(`WARN msg="the cluster has no Node of this name.* node=late`)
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
func (w *world) replaceAPI(h http.HandlerFunc, tls bool) {
	w.t.Helper()
	w.stopAPI()
	var l net.Listener
	await(w.t, func() (err error) { // a child of a parallel test has the old socket between its fork and exec
		l, err = w.node.Listen(w.t.Context(), "tcp", "127.0.0.1:6443")
		return err
	})
	s := &httptest.Server{Listener: l, Config: &http.Server{Handler: h}}
	w.t.Cleanup(s.Close)
	if !tls {
		s.Start()
		return
	}
	s.StartTLS()
	config, err := os.ReadFile(w.kubeconf)
	if err == nil {
		err = os.WriteFile(w.kubeconf, []byte(strings.Replace(string(config), "http:", "https:", 1)), 0o600)
	}
	if err != nil {
		w.t.Fatal(err)
	}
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
	}, false)
	a := w.run("--node-name=node1")
	a.await(`WARN msg="the account lacks the rights.* running=proxy\n`)
	w.eventually(one)
}

func TestAnAgentSaysWhyItCannotUseTheAPI(t *testing.T) {
	for want, breakAPI := range map[string]func(*world){
		"connection refused": func(w *world) { w.stopAPI() },
		"no response": func(w *world) {
			w.replaceAPI(func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }, false)
		},
		"401 Unauthorized": func(w *world) {
			w.replaceAPI(func(out http.ResponseWriter, _ *http.Request) {
				out.WriteHeader(http.StatusUnauthorized)
			}, false)
		},
		"certificate signed by unknown authority": func(w *world) { w.replaceAPI(w.api.ServeHTTP, true) },
	} {
		t.Run(want, func(t *testing.T) {
			t.Parallel()
			w := newWorld(t)
			breakAPI(w)
			a := w.run("--node-name=node1")
			a.await(`WARN msg="[^"]*API[^"]*" address=127.0.0.1:6443 error=".*` + want)
			w.awaitPorts(map[string]bool{":10256": true}) // by now, a dozen watches have failed, most of them twice
			if log := a.log(); strings.Count(log, "\n") > 8 {
				t.Error("the log is flooded")
			}
		})
	}
}
