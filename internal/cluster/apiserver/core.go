package apiserver

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"time"

	metainternalversion "k8s.io/apimachinery/pkg/apis/meta/internalversion"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/apiserver/pkg/authorization/authorizer"
	genericapirequest "k8s.io/apiserver/pkg/endpoints/request"
	"k8s.io/apiserver/pkg/registry/generic"
	"k8s.io/apiserver/pkg/registry/rest"
	proxyutil "k8s.io/apiserver/pkg/util/proxy"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes"
	api "k8s.io/kubernetes/pkg/apis/core"
	kubeletclient "k8s.io/kubernetes/pkg/kubelet/client"
	configmapstore "k8s.io/kubernetes/pkg/registry/core/configmap/storage"
	endpointsstore "k8s.io/kubernetes/pkg/registry/core/endpoint/storage"
	eventstore "k8s.io/kubernetes/pkg/registry/core/event/storage"
	limitrangestore "k8s.io/kubernetes/pkg/registry/core/limitrange/storage"
	namespacestore "k8s.io/kubernetes/pkg/registry/core/namespace/storage"
	nodestore "k8s.io/kubernetes/pkg/registry/core/node/storage"
	pvstore "k8s.io/kubernetes/pkg/registry/core/persistentvolume/storage"
	pvcstore "k8s.io/kubernetes/pkg/registry/core/persistentvolumeclaim/storage"
	podstore "k8s.io/kubernetes/pkg/registry/core/pod/storage"
	podtemplatestore "k8s.io/kubernetes/pkg/registry/core/podtemplate/storage"
	controllerstore "k8s.io/kubernetes/pkg/registry/core/replicationcontroller/storage"
	resourcequotastore "k8s.io/kubernetes/pkg/registry/core/resourcequota/storage"
	secretstore "k8s.io/kubernetes/pkg/registry/core/secret/storage"
	"k8s.io/kubernetes/pkg/registry/core/service/ipallocator"
	"k8s.io/kubernetes/pkg/registry/core/service/portallocator"
	servicestore "k8s.io/kubernetes/pkg/registry/core/service/storage"
	serviceaccountstore "k8s.io/kubernetes/pkg/registry/core/serviceaccount/storage"
	"k8s.io/kubernetes/pkg/serviceaccount"

	"minato/internal/sys/tunnel"
)

// coreGroupBuilder builds the resources of the core API group.
type coreGroupBuilder struct {
	options       generic.RESTOptionsGetter
	cfg           Config
	client        kubernetes.Interface
	informers     informers.SharedInformerFactory
	authz         authorizer.Authorizer
	tokens        tokenConfig
	kubeletConfig kubeletclient.KubeletClientConfig
	kubeletConns  kubeletConnections
	transport     http.RoundTripper // connects to pods and Services

	resources    map[string]rest.Storage
	ipAllocators map[api.IPFamily]ipallocator.Interface
	nodePorts    *nodePortRegistry
}

// build returns the storage of every core resource, by path. It also sets c.clusterIPs and c.nodePorts.
func (c *coreGroupBuilder) build(ctx context.Context) (map[string]rest.Storage, error) {
	c.resources = map[string]rest.Storage{}
	node, err := nodestore.NewStorage(c.options, c.kubeletConfig, c.transport)
	if err != nil {
		return nil, err
	}

	c.resources["nodes"] = node.Node
	c.resources["nodes/status"] = node.Status
	c.resources["nodes/proxy"] = node.Proxy

	// Keep upstream's lookup of kubelet addresses, but connect through transports that survive a certificate renewal.
	c.kubeletConns.ConnectionInfoGetter = node.KubeletConnectionInfo
	node.Proxy.Connection = c.kubeletConns
	pod, err := podstore.NewStorage(c.options, c.kubeletConns, c.transport, c.client.PolicyV1(), c.authz)
	if err != nil {
		return nil, err
	}

	c.addPods(pod)
	if err := c.addServices(ctx, pod); err != nil {
		return nil, err
	}
	if err := c.addServiceAccounts(node, pod); err != nil {
		return nil, err
	}
	return c.resources, c.addIndependentResources()
}

func (c *coreGroupBuilder) addPods(pod podstore.PodStorage) {
	for name, storage := range map[string]rest.Storage{
		"pods":                     pod.Pod,
		"pods/attach":              pod.Attach,
		"pods/status":              pod.Status,
		"pods/log":                 pod.Log,
		"pods/exec":                pod.Exec,
		"pods/portforward":         pod.PortForward,
		"pods/proxy":               pod.Proxy,
		"pods/binding":             pod.Binding,
		"pods/eviction":            pod.Eviction,
		"bindings":                 pod.LegacyBinding,
		"pods/ephemeralcontainers": pod.EphemeralContainers,
		"pods/resize":              pod.Resize,
	} {
		c.resources[name] = storage
	}
}

// addServices adds Services and Endpoints, and creates the allocators for ClusterIPs and NodePorts.
func (c *coreGroupBuilder) addServices(ctx context.Context, pod podstore.PodStorage) error {
	endpoints, err := endpointsstore.NewREST(c.options)
	if err != nil {
		return err
	}

	// A ClusterIP is allocated by creating an IPAddress with that name. So no two Services can have the same address,
	// and a crash leaves at most an unused IPAddress, which the repair loop deletes.
	networking := c.informers.Networking().V1()
	c.ipAllocators = map[api.IPFamily]ipallocator.Interface{}
	var families []api.IPFamily
	for _, cidr := range c.cfg.ServiceCIDRs {
		ips, err := ipallocator.NewMetaAllocator(c.client.NetworkingV1(), networking.ServiceCIDRs(), networking.IPAddresses(),
			cidr.Addr().Is6(), nil)
		if err != nil {
			return fmt.Errorf("make the ClusterIP allocator: %w", err)
		}
		families = append(families, ips.IPFamily())
		c.ipAllocators[ips.IPFamily()] = ips
	}

	ports, err := portallocator.NewInMemory(c.cfg.NodePortRange.toUtilPortRange())
	if err != nil {
		return fmt.Errorf("make the NodePort allocator: %w", err)
	}

	c.nodePorts = &nodePortRegistry{allocator: ports}
	backends, err := proxyutil.NewEndpointSliceIndexerGetter(c.informers.Discovery().V1().EndpointSlices())
	if err != nil {
		return err
	}

	svc, status, proxy, err := servicestore.NewREST(c.options, families[0], c.ipAllocators, ports, backends, pod.Pod,
		c.transport)
	if err != nil {
		return err
	}
	if err := reservePorts(ctx, svc, ports); err != nil {
		return fmt.Errorf("read the NodePorts in use: %w", err)
	}

	c.resources["endpoints"] = endpoints
	c.resources["services"] = svc
	c.resources["services/status"] = status
	c.resources["services/proxy"] = proxy
	if c.cfg.ServiceDialer != nil {
		c.resources[tunnel.Subresource] = connectREST{ctx, &tunnel.Server{Services: c.cfg.ServiceDialer}}
	}
	return nil
}

// reservePorts marks the NodePorts of the stored Services as allocated. The allocator keeps its state in memory, so
// this must be complete before the first request is served.
func reservePorts(ctx context.Context, svc *servicestore.REST, ports portallocator.Interface) error {
	err := wait.PollUntilContextCancel(ctx, 5*time.Millisecond, true, func(context.Context) (bool, error) {
		return svc.Store.ReadinessCheck() == nil, nil // the watch cache is filled in the background
	})
	if err != nil {
		return err
	}

	list, err := svc.Store.List(genericapirequest.WithNamespace(ctx, ""), &metainternalversion.ListOptions{})
	if err != nil {
		return err
	}

	for _, s := range list.(*api.ServiceList).Items {
		nodePorts := []int32{s.Spec.HealthCheckNodePort}
		for _, p := range s.Spec.Ports {
			nodePorts = append(nodePorts, p.NodePort)
		}

		for _, port := range nodePorts {
			// Ignore three harmless errors: port 0, which means no NodePort; a port outside the range, which may have changed
			// since; and a port that appears twice, for TCP and UDP.
			err := ports.Allocate(int(port))
			_, outOfRange := errors.AsType[*portallocator.ErrNotInRange](err)
			if port == 0 || outOfRange || errors.Is(err, portallocator.ErrAllocated) {
				continue
			}
			if err != nil {
				return fmt.Errorf("port %d of Service %s/%s: %w", port, s.Namespace, s.Name, err)
			}
		}
	}
	return nil
}

func (c *coreGroupBuilder) addServiceAccounts(node *nodestore.NodeStorage, pod podstore.PodStorage) error {
	secrets, err := secretstore.NewREST(c.options)
	if err != nil {
		return err
	}

	const (
		noMaxExpiration       = 0
		extendExpiration      = true
		maxExtendedExpiration = serviceaccount.ExpirationExtensionSeconds * time.Second
	)
	webhooks := c.client.AdmissionregistrationV1()
	accounts, err := serviceaccountstore.NewREST(c.options, c.tokens.generator, c.tokens.audiences(), c.authz,
		noMaxExpiration, pod.Pod.Store, secrets.Store, node.Node.Store, webhooks.ValidatingWebhookConfigurations(),
		webhooks.MutatingWebhookConfigurations(), extendExpiration, maxExtendedExpiration)
	if err != nil {
		return err
	}

	c.resources["secrets"] = secrets
	c.resources["serviceaccounts"] = accounts
	c.resources["serviceaccounts/token"] = accounts.Token
	return nil
}

// addIndependentResources adds the resources that do not depend on others.
func (c *coreGroupBuilder) addIndependentResources() error {
	var errs []error
	add := func(name string, storage rest.Storage, err error) {
		c.resources[name] = storage
		errs = append(errs, err)
	}

	configMaps, err := configmapstore.NewREST(c.options)
	add("configmaps", configMaps, err)

	events, err := eventstore.NewREST(c.options, uint64(c.cfg.EventTTL.Seconds()))
	add("events", events, err)

	limits, err := limitrangestore.NewREST(c.options)
	add("limitranges", limits, err)

	templates, err := podtemplatestore.NewREST(c.options)
	add("podtemplates", templates, err)

	namespaces, namespaceStatus, finalize, err := namespacestore.NewREST(c.options)
	add("namespaces", namespaces, err)
	add("namespaces/status", namespaceStatus, nil)
	add("namespaces/finalize", finalize, nil)

	quotas, quotaStatus, err := resourcequotastore.NewREST(c.options)
	add("resourcequotas", quotas, err)
	add("resourcequotas/status", quotaStatus, nil)

	volumes, volumeStatus, err := pvstore.NewREST(c.options)
	add("persistentvolumes", volumes, err)
	add("persistentvolumes/status", volumeStatus, nil)

	claims, claimStatus, err := pvcstore.NewREST(c.options)
	add("persistentvolumeclaims", claims, err)
	add("persistentvolumeclaims/status", claimStatus, nil)

	replication, err := controllerstore.NewStorage(c.options)
	add("replicationcontrollers", replication.Controller, err)
	add("replicationcontrollers/status", replication.Status, nil)
	add("replicationcontrollers/scale", replication.Scale, nil)

	return errors.Join(errs...)
}

// apiServiceIP returns the ClusterIP of the kubernetes Service.
func apiServiceIP(services netip.Prefix) netip.Addr { return services.Masked().Addr().Next() }

// newPodTransport returns the transport with which the API connects to pods and Services. It does not verify their
// certificates, because their CAs are unknown.
func newPodTransport(dial func(context.Context, string, string) (net.Conn, error)) *http.Transport {
	return &http.Transport{DialContext: dial, TLSClientConfig: insecureTLS(), IdleConnTimeout: 30 * time.Second}
}
