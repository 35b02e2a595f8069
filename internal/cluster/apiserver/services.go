package apiserver

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/cache"
	api "k8s.io/kubernetes/pkg/apis/core"
	"k8s.io/kubernetes/pkg/controlplane/reconcilers"
	"k8s.io/kubernetes/pkg/registry/core/service/ipallocator"

	"minato/internal/model"
	"minato/internal/sys/wake"
)

// The kubernetes and kube-dns Services are checked often until they exist, and then at upstream's interval. A deletion
// triggers a check at once.
const (
	initialServiceCheckInterval = 20 * time.Millisecond
	serviceCheckInterval        = 10 * time.Second
)

// systemServices maintains the Services default/kubernetes, with its endpoints, and kube-system/kube-dns.
type systemServices struct {
	cfg          Config
	client       kubernetes.Interface
	ipAllocators map[api.IPFamily]ipallocator.Interface
	created      chan struct{} // closed when the Services exist
}

// run creates the Services, and creates them again after a deletion, until ctx ends.
func (s *systemServices) run(ctx context.Context, services cache.SharedIndexInformer) {
	deleted := wake.New()
	_, err := services.AddEventHandler(cache.ResourceEventHandlerFuncs{DeleteFunc: func(any) { deleted.Notify() }})
	if err != nil { // the informer has stopped, so the API is shutting down
		return
	}

	endpoints := reconcilers.NewMasterCountEndpointReconciler(1,
		reconcilers.NewEndpointsAdapter(s.client.CoreV1(), s.client.DiscoveryV1()))
	interval := initialServiceCheckInterval
	for {
		select {
		case <-ctx.Done():
			return
		case <-deleted:
		case <-time.After(interval):
		}

		dns, err := s.ensure(ctx, endpoints)
		// At the first success, report that the Services exist, and check less often from then on.
		if err == nil && interval == initialServiceCheckInterval {
			interval = serviceCheckInterval
			close(s.created)
		}
		if err == nil { // after close(s.created), so that a webhook that refuses this update cannot block readiness
			err = s.updateHostAnnotation(ctx, dns)
		}
		if err != nil && ctx.Err() == nil {
			s.cfg.Log.Debug("creating the system Services failed; trying again", "error", err)
		}
	}
}

// ensure creates the Services that are missing, and returns kube-dns.
func (s *systemServices) ensure(ctx context.Context, endpoints reconcilers.EndpointReconciler) (last *corev1.Service,
	err error) {
	// Wait until the allocators of all IP families are ready. If a dual-stack Service gets only one of its two addresses,
	// upstream leaks that address until the repair loop releases it a minute later.
	if err := s.checkAllocators(); err != nil {
		return nil, fmt.Errorf("wait for addresses of Services: %w", err)
	}

	// kube-dns comes last, so it is the Service that is returned.
	for _, svc := range []*corev1.Service{kubernetesService(s.cfg), dnsService(s.cfg)} {
		last, err = s.client.CoreV1().Services(svc.Namespace).Get(ctx, svc.Name, metav1.GetOptions{})
		if errors.IsNotFound(err) {
			last, err = s.client.CoreV1().Services(svc.Namespace).Create(ctx, svc, metav1.CreateOptions{})
		}
		if err != nil {
			return nil, fmt.Errorf("create the Service %s: %w", svc.Name, err)
		}
	}

	ports := []corev1.EndpointPort{{Name: "https", Port: int32(s.cfg.AdvertiseAddr.Port()), Protocol: corev1.ProtocolTCP}}
	if err := endpoints.ReconcileEndpoints("kubernetes", s.cfg.AdvertiseAddr.Addr().AsSlice(), ports, true); err != nil {
		return nil, fmt.Errorf("set the endpoint of the Service kubernetes: %w", err)
	}
	return last, nil
}

// updateHostAnnotation publishes Config.MachineAddrs in an annotation of the kube-dns Service.
func (s *systemServices) updateHostAnnotation(ctx context.Context, dns *corev1.Service) error {
	addrs, _ := json.Marshal(s.cfg.MachineAddrs) // addresses always encode
	// A missing annotation counts as an empty list, which encodes as "null".
	if cmp.Or(dns.Annotations[model.HostAddressesAnnotation], "null") == string(addrs) {
		return nil
	}
	metav1.SetMetaDataAnnotation(&dns.ObjectMeta, model.HostAddressesAnnotation, string(addrs))
	_, err := s.client.CoreV1().Services(dns.Namespace).Update(ctx, dns, metav1.UpdateOptions{})
	return err
}

// checkAllocators returns an error until ClusterIPs of every IP family can be allocated.
func (s *systemServices) checkAllocators() error {
	for _, ips := range s.ipAllocators {
		if _, err := ips.DryRun().AllocateNext(); err != nil {
			return err
		}
	}
	return nil
}

func kubernetesService(cfg Config) *corev1.Service {
	return &corev1.Service{
		ObjectMeta: metav1.ObjectMeta{
			Name:      "kubernetes",
			Namespace: metav1.NamespaceDefault,
			Labels:    map[string]string{"component": "apiserver", "provider": "kubernetes"},
		},
		Spec: corev1.ServiceSpec{
			ClusterIP: apiServiceIP(cfg.ServiceCIDRs[0]).String(),
			Ports: []corev1.ServicePort{{
				Name:       "https",
				Port:       443,
				Protocol:   corev1.ProtocolTCP,
				TargetPort: intstr.FromInt32(int32(cfg.AdvertiseAddr.Port())),
			}},
		},
	}
}

// dnsService returns the kube-dns Service. It has no selector, because the nodes themselves answer DNS queries.
func dnsService(cfg Config) *corev1.Service {
	policy := corev1.IPFamilyPolicySingleStack
	var addrs []string
	for _, a := range cfg.DNSAddrs {
		addrs = append(addrs, a.String())
	}

	if len(addrs) > 1 {
		policy = corev1.IPFamilyPolicyRequireDualStack
	}

	return &corev1.Service{
		ObjectMeta: metav1.ObjectMeta{
			Name:      "kube-dns",
			Namespace: metav1.NamespaceSystem,
			Labels:    map[string]string{model.DNSLabel: model.DNSLabelValue, "kubernetes.io/name": "CoreDNS"},
		},
		Spec: corev1.ServiceSpec{
			ClusterIP:      addrs[0],
			ClusterIPs:     addrs,
			IPFamilyPolicy: &policy,
			Ports: []corev1.ServicePort{
				{Name: "dns", Port: 53, Protocol: corev1.ProtocolUDP},
				{Name: "dns-tcp", Port: 53, Protocol: corev1.ProtocolTCP},
				{Name: "metrics", Port: 9153, Protocol: corev1.ProtocolTCP},
			},
		},
	}
}
