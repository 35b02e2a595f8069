//go:build linux

package agent_test

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/netip"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/sys/netns"
	"minato/test/kit/agenttest"
	"minato/test/kit/fakeapi"
	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
)

// account is the API as one workload sees it. It records which rights the workload uses, and keeps its Lease.
type account struct {
	api        http.Handler
	kubeconfig string

	mu        sync.Mutex
	rights    map[string]bool // such as "services", or "leases:kube-system/minato"
	forbidden string          // a resource
	lease     []byte
	leaseType string
	events    string            // the bodies of all
	patches   map[string]string // the last one of each Ingress
}

func (w *world) newAccount() *account {
	w.t.Helper()
	a := &account{api: w.api, rights: map[string]bool{}, patches: map[string]string{}}
	a.kubeconfig = fakeapi.Serve(w.t, w.node, nodeAddr+":0", a).Kubeconfig
	return a
}

// apiPath matches the namespace, resource and name of a request.
var apiPath = regexp.MustCompile(`/v1(?:alpha\d|beta\d)?/(?:namespaces/([^/]+)/)?([^/]+)/?([^/]*)`)

func (a *account) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if m := apiPath.FindStringSubmatch(r.URL.Path); m == nil || !a.answer(w, r, m[1], m[2], m[3]) {
		a.api.ServeHTTP(w, r)
	}
}

// answer reports whether it has answered the request itself.
func (a *account) answer(w http.ResponseWriter, r *http.Request, namespace, resource, name string) bool {
	body, _ := io.ReadAll(r.Body)
	r.Body = io.NopCloser(bytes.NewReader(body)) // for the API, if this function does not answer
	a.mu.Lock()
	defer a.mu.Unlock()
	right := resource
	if resource == "leases" && name != "" {
		right += ":" + namespace + "/" + name
	}
	if a.rights[right] = true; resource == "events" {
		a.events += string(body)
	}
	switch {
	case resource == a.forbidden:
		http.Error(w, "", http.StatusForbidden)
	case resource == "ingresses" && r.Method == http.MethodPatch:
		a.patches[name] = string(body)
		w.Header().Set("Content-Type", "application/json")
		_, _ = io.WriteString(w, `{"kind": "Ingress", "apiVersion": "networking.k8s.io/v1"}`)
	case resource != "leases" || r.Method == http.MethodGet && name == "" || name == "minato-nodes":
		return false
	case r.Method == http.MethodGet && a.lease == nil:
		http.NotFound(w, r)
	case r.Method == http.MethodPost && a.lease != nil:
		http.Error(w, "", http.StatusConflict)
	default:
		if r.Method != http.MethodGet {
			a.lease, a.leaseType = body, r.Header.Get("Content-Type")
		}
		w.Header().Set("Content-Type", a.leaseType)
		_, _ = w.Write(a.lease)
	}
	return true
}

func (a *account) forbid(resource string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.forbidden = resource
}

// used lists the resources that were requested.
func (a *account) used() []string {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.Sorted(maps.Keys(a.rights))
}

// usesOnly waits until the workload has used its Lease, and checks all resources that it has requested. Any workload
// may create Leases and Events, and read which nodes are silent.
func (a *account) usesOnly(t *testing.T, lease string, resources ...string) {
	t.Helper()
	poll.OK(t, func() error {
		if !slices.Contains(a.used(), "leases:"+lease) {
			return fmt.Errorf("the workload has requested %v, but not the Lease %s", a.used(), lease)
		}
		return nil
	})
	got := slices.DeleteFunc(a.used(), func(r string) bool {
		return r == "leases" || r == "events" || r == "leases:"+lease || strings.HasSuffix(r, "/minato-nodes")
	})
	if slices.Sort(resources); !slices.Equal(got, resources) {
		t.Errorf("the workload requests %v, want %v", got, resources)
	}
}

// workloadPod is minato-agent as an ordinary pod: in a namespace of its own, and not as root.
type workloadPod struct {
	*netnstest.Process
	w    *world
	ns   netns.NS
	addr string
}

// startPod starts a pod with the address 10.244.NUMBER.2.
func (w *world) startPod(number int, a *account, args ...string) *workloadPod {
	w.t.Helper()
	name, addr := fmt.Sprint("pod", number), fmt.Sprintf("10.244.%d.2", number)
	ns := netnstest.AddPod(w.t, w.node, name, addr, fmt.Sprintf("10.244.%d.1", number))
	netnstest.Shell(w.t, ns, "sysctl -qw net.ipv4.ip_unprivileged_port_start=0")

	cmd := exec.Command(agenttest.BinaryForAllUsers(w.t), append([]string{"--kubeconfig", a.kubeconfig}, args...)...)
	cmd.Dir = "/"
	cmd.Env = []string{"POD_NAME=" + name, "POD_NAMESPACE=minato-system", "POD_IPS=" + addr, "NODE_NAME=node1"}
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 65532, Gid: 65532}}
	return &workloadPod{Process: netnstest.StartProcess(w.t, ns, cmd), w: w, ns: ns, addr: addr}
}

// probe asks from the node, as a kubelet does. It returns 0 without an answer.
func (p *workloadPod) probe(portAndPath string) (status int) {
	c := http.Client{Timeout: time.Minute,
		Transport: &http.Transport{DisableKeepAlives: true, DialContext: p.w.node.DialContext}}
	r, err := c.Get("http://" + p.addr + ":" + portAndPath)
	if err != nil {
		return 0
	}
	r.Body.Close()
	return r.StatusCode
}

func (p *workloadPod) awaitStatus(portAndPath string, want int) {
	p.w.t.Helper()
	poll.OK(p.w.t, func() error {
		if got := p.probe(portAndPath); got != want {
			return fmt.Errorf("%s:%s has status %d, want %d", p.addr, portAndPath, got, want)
		}
		return nil
	})
}

// podService is a Service in front of pods, with the EndpointSlice that Kubernetes would keep.
type podService struct {
	w       *world
	service *corev1.Service
}

func (w *world) addPodService(namespace, name, at string, ports ...corev1.ServicePort) podService {
	s := podService{w, &corev1.Service{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: name},
		Spec: corev1.ServiceSpec{ClusterIP: netip.MustParseAddrPort(at).Addr().String(), Ports: ports}}}
	w.api.Set(s.service.DeepCopy())
	return s
}

func (p *workloadPod) endpoint(serving, terminating bool) discoveryv1.Endpoint {
	node, ready := "node1", serving && !terminating
	return discoveryv1.Endpoint{Addresses: []string{p.addr}, NodeName: &node,
		Conditions: discoveryv1.EndpointConditions{Ready: &ready, Serving: &serving, Terminating: &terminating}}
}

func (s podService) set(endpoints ...discoveryv1.Endpoint) {
	slice := fakeapi.EndpointSlice(s.service.Name, 0)
	slice.Namespace, slice.Ports, slice.Endpoints = s.service.Namespace, nil, endpoints
	for _, p := range s.service.Spec.Ports {
		slice.Ports = append(slice.Ports,
			discoveryv1.EndpointPort{Name: &p.Name, Protocol: &p.Protocol, Port: &p.TargetPort.IntVal})
	}
	s.w.api.Set(slice)
}

// replace deletes a pod as Kubernetes does, while clients run. The pod gets its signal before any proxy knows, and its
// endpoint follows its readiness.
func (s podService) replace(old, next *workloadPod, clients ...func(context.Context)) {
	t := s.w.t
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()
	for _, run := range clients {
		running.Go(func() { run(ctx) })
	}
	time.Sleep(200 * time.Millisecond) // for flows and connections to the old pod
	s.set(old.endpoint(true, false), next.endpoint(true, false))
	old.Signal(unix.SIGTERM)
	for killed := time.After(45 * time.Second); ; {
		select {
		case <-killed:
			t.Fatal("the pod needs more than its grace period")
		case <-time.After(300 * time.Millisecond):
			s.set(old.endpoint(old.probe("10256/readyz") == http.StatusOK, true), next.endpoint(true, false))
		case <-old.Ended:
			time.Sleep(300 * time.Millisecond) // the endpoint outlives the process
			s.set(next.endpoint(true, false))
			if !old.ProcessState.Success() {
				t.Errorf("the pod has ended with %s", old.ProcessState)
			}
			return
		}
	}
}
