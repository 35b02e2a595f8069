//go:build linux

package compare

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"sync"
	"testing"

	coordinationv1 "k8s.io/api/coordination/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"minato/test/kit/fakeapi"
)

const (
	poolNamespace = "metallb-system" // the API creates it
	speakerName   = "MetalLB speaker"
)

// speaker is a program that announces addresses by BGP.
type speaker struct {
	name string
	argv func(kubeconfig, dir string) []string
	// follows says that another agent is the leader. Otherwise minato also does the work of MetalLB's controller.
	follows bool
}

// nativeSpeaker has MetalLB's defaults, but no memberlist, which only layer 2 uses.
func nativeSpeaker() speaker {
	return speaker{name: speakerName, argv: func(kubeconfig, _ string) []string {
		return []string{program("speaker"), "-kubeconfig", kubeconfig, "-namespace", poolNamespace,
			"-node-name", nodeName, "-pod-name", "speaker"}
	}}
}

func minatoSpeaker(components string) speaker {
	return speaker{name: "minato, " + components, argv: minato(components, 0).args}
}

func (s speaker) following() speaker {
	s.name, s.follows = s.name+", not the leader", true
	return s
}

// startSpeaker connects a speaker to the real API instead of test/kit/fakeapi.
func (w *world) startSpeaker(t *testing.T, s speaker, a *realAPI) *running {
	if s.follows {
		create(t, a.core.CoordinationV1().Leases("kube-system"), &coordinationv1.Lease{
			ObjectMeta: metav1.ObjectMeta{Name: "minato"},
			Spec: coordinationv1.LeaseSpec{HolderIdentity: new("node2"), LeaseDurationSeconds: new(int32(3600)),
				RenewTime: new(metav1.NowMicro())}})
	}
	args := func(_, dir string) []string { return s.argv(a.kubeconfig, dir) }
	return w.start(t, peer{name: s.name, args: args}, fakeapi.New())
}

// prepareBGP creates MetalLB's CRDs, and the objects without which a speaker does not start.
func (a *realAPI) prepareBGP(t *testing.T) {
	a.installCRDs(t, program("metallb-crds"), "v1beta1")
	core := a.core.CoreV1()
	create(t, core.Namespaces(), &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: namespace}})
	create(t, core.Nodes(), &corev1.Node{
		ObjectMeta: metav1.ObjectMeta{Name: nodeName, Labels: map[string]string{corev1.LabelHostname: nodeName}},
		Spec:       corev1.NodeSpec{PodCIDR: podRange, PodCIDRs: []string{podRange}},
		Status: corev1.NodeStatus{Addresses: []corev1.NodeAddress{{Type: corev1.NodeInternalIP, Address: nodeAddr}},
			Conditions: []corev1.NodeCondition{{Type: corev1.NodeReady, Status: corev1.ConditionTrue}}}})
	// MetalLB makes its pod the owner of its statuses. The pod lacks MetalLB's labels, so minato does not stand aside.
	create(t, core.ServiceAccounts(poolNamespace), &corev1.ServiceAccount{ObjectMeta: metav1.ObjectMeta{Name: "speaker"}})
	create(t, core.Pods(poolNamespace), &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Name: "speaker"},
		Spec: corev1.PodSpec{ServiceAccountName: "speaker", Containers: []corev1.Container{{Name: "c", Image: "none"}}}})
}

// metalLBKinds has the version and the resource of each kind.
var metalLBKinds = map[string]struct{ version, resource string }{
	"IPAddressPool": {"v1beta1", "ipaddresspools"}, "BGPAdvertisement": {"v1beta1", "bgpadvertisements"},
	"Community": {"v1beta1", "communities"}, "BGPPeer": {"v1beta2", "bgppeers"},
}

// configure creates one of MetalLB's objects. spec is YAML without the outer braces.
func (a *realAPI) configure(t *testing.T, kind, name, spec string) {
	t.Helper()
	k := metalLBKinds[kind]
	a.post(t, fmt.Sprintf("/apis/metallb.io/%s/namespaces/%s/%s", k.version, poolNamespace, k.resource),
		fmt.Sprintf("apiVersion: metallb.io/%s\nkind: %s\nmetadata: {name: %s}\nspec: {%s}", k.version, kind, name, spec))
}

const routedRange = "198.18.0.0/16"

// routedAddr is the load balancer address of Service i.
func routedAddr(i int) netip.Addr {
	return netip.AddrFrom4([4]byte{198, 18, byte((i + 1) >> 8), byte(i + 1)})
}

// balancer is Service i with the type LoadBalancer. It has no NodePort, because there are fewer of them than Services.
func balancer(i int) *corev1.Service {
	s := service(i)
	s.Spec.Type, s.Spec.AllocateLoadBalancerNodePorts = corev1.ServiceTypeLoadBalancer, new(false)
	s.Spec.LoadBalancerIP = routedAddr(i).String()
	return s
}

// addBalancer creates a Service, and writes the address that it requests into its status like MetalLB's controller.
func (a *realAPI) addBalancer(ctx context.Context, s *corev1.Service) error {
	services := a.core.CoreV1().Services(namespace)
	if _, err := services.Create(ctx, s, metav1.CreateOptions{}); err != nil {
		return err
	}
	status := fmt.Appendf(nil, `{"status": {"loadBalancer": {"ingress": [{"ip": %q}]}}}`, s.Spec.LoadBalancerIP)
	_, err := services.Patch(ctx, s.Name, types.MergePatchType, status, metav1.PatchOptions{}, "status")
	return err
}

// addBalancers creates the Services from first to before end, each with two endpoints.
func (a *realAPI) addBalancers(t *testing.T, first, end int) {
	var writers sync.WaitGroup
	errs := make([]error, 32)
	for w := range errs {
		writers.Go(func() {
			for i := first + w; i < end && errs[w] == nil; i += len(errs) {
				_, err := a.core.DiscoveryV1().EndpointSlices(namespace).
					Create(t.Context(), size{end, 2}.slice(i, netip.Addr{}), metav1.CreateOptions{})
				errs[w] = errors.Join(err, a.addBalancer(t.Context(), balancer(i)))
			}
		})
	}
	writers.Wait()
	if err := errors.Join(errs...); err != nil {
		t.Fatalf("add Services: %v", err)
	}
}
