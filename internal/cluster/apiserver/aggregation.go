package apiserver

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"

	apiextensionsv1 "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1"
	crdinformers "k8s.io/apiextensions-apiserver/pkg/client/informers/externalversions/apiextensions/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apiserver/pkg/authentication/request/headerrequest"
	genericapiserver "k8s.io/apiserver/pkg/server"
	"k8s.io/apiserver/pkg/server/dynamiccertificates"
	"k8s.io/client-go/tools/cache"
	apiregistrationv1 "k8s.io/kube-aggregator/pkg/apis/apiregistration/v1"
	"k8s.io/kube-aggregator/pkg/apiserver"
	"k8s.io/kube-aggregator/pkg/client/clientset_generated/clientset"
	"k8s.io/kube-aggregator/pkg/client/informers/externalversions"
	"k8s.io/kube-aggregator/pkg/controllers/autoregister"
	local "k8s.io/kube-aggregator/pkg/controllers/status/local"
	availability "k8s.io/kube-aggregator/pkg/controllers/status/metrics"
	"k8s.io/kubernetes/pkg/controlplane/controller/clusterauthenticationtrust"
	"k8s.io/kubernetes/pkg/controlplane/controller/crdregistration"
	metricsv1beta1 "k8s.io/metrics/pkg/apis/metrics/v1beta1"
)

// frontProxyUser is the common name of the client certificate that is used to forward requests to aggregated APIs.
const frontProxyUser = "front-proxy-client"

// aggregation is the API aggregation layer: it forwards requests to API servers that run behind Services, such as
// metrics-server. Upstream's aggregator does the forwarding. It is built only once an APIService refers to a Service.
type aggregation struct {
	server       *Server
	crds         crdinformers.CustomResourceDefinitionInformer
	config       genericapiserver.Config
	localHandler http.Handler // everything that this process serves itself
	aggregator   atomic.Pointer[apiserver.APIAggregator]
}

func (a *aggregation) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	aggregator := a.aggregator.Load()
	path := r.URL.Path
	isAggregated := path == "/apis" || strings.HasPrefix(path, "/apis/") || strings.HasPrefix(path, openAPIPath)
	if aggregator != nil && isAggregated {
		aggregator.GenericAPIServer.UnprotectedHandler().ServeHTTP(w, r)
		return
	}
	a.localHandler.ServeHTTP(w, r)
}

// newControllers creates the controllers for APIServices, and for the ConfigMap that tells aggregated API servers how
// to authenticate this API and its users. run blocks until ctx is canceled.
func (a *aggregation) newControllers(ctx context.Context) (run func(), err error) {
	client, err := clientset.NewForConfig(a.server.loopback)
	if err != nil {
		return nil, fmt.Errorf("make the client for APIServices: %w", err)
	}

	// autoRegister keeps an APIService for each built-in group version. crdRegistration adds those of custom resources,
	// and localAvailability marks them all as available.
	factory := externalversions.NewSharedInformerFactory(client, resyncPeriod)
	services := factory.Apiregistration().V1().APIServices()
	autoRegister := autoregister.NewAutoRegisterController(services, client.ApiregistrationV1())
	for _, service := range localAPIServices() {
		autoRegister.AddAPIServiceToSyncOnStart(service)
	}

	crdRegistration := crdregistration.NewCRDRegistrationController(a.crds, autoRegister)
	localAvailability, err := local.New(services, client.ApiregistrationV1(), availability.New())
	if err != nil {
		return nil, fmt.Errorf("watch APIServices: %w", err)
	}

	trust, err := a.newAuthTrustController()
	if err != nil {
		return nil, err
	}
	if err := a.startAggregatorOnDemand(ctx, services.Informer()); err != nil {
		return nil, err
	}

	return func() {
		factory.Start(ctx.Done())
		crdsSynced := make(chan struct{})
		go func() { // WaitForInitialSync cannot be canceled, so this goroutine leaks if the server stops first.
			crdRegistration.WaitForInitialSync()
			close(crdsSynced)
		}()

		var running sync.WaitGroup
		running.Go(func() { crdRegistration.Run(1, ctx.Done()) })
		running.Go(func() { localAvailability.Run(1, ctx.Done()) })
		running.Go(func() { trust.Run(ctx, 1) })
		select {
		case <-crdsSynced: // before the CRDs are synced, autoRegister would delete their APIServices
			autoRegister.Run(1, ctx.Done())
		case <-ctx.Done():
		}

		running.Wait()
		factory.Shutdown()
		if remote := a.aggregator.Load(); remote != nil {
			remote.GenericAPIServer.Destroy()
		}
	}, nil
}

// startAggregatorOnDemand builds the aggregator when the first APIService names a Service.
func (a *aggregation) startAggregatorOnDemand(ctx context.Context, services cache.SharedInformer) error {
	startOnce := sync.OnceFunc(func() {
		if err := a.startAggregator(ctx); err != nil {
			a.server.cfg.Log.Error("cannot serve aggregated APIs", "error", err)
		}
	})

	startIfRemote := func(o any) {
		if o.(*apiregistrationv1.APIService).Spec.Service != nil {
			startOnce()
		}
	}
	if _, err := services.AddEventHandler(cache.ResourceEventHandlerFuncs{
		AddFunc:    startIfRemote,
		UpdateFunc: func(_, o any) { startIfRemote(o) },
	}); err != nil {
		return fmt.Errorf("watch APIServices: %w", err)
	}
	return nil
}

// newAuthTrustController returns the controller that publishes the ConfigMap
// kube-system/extension-apiserver-authentication, which tells aggregated API servers which CAs to trust.
//
// The front proxy has a CA of its own, because its certificate can impersonate any user. That CA never signs
// CertificateSigningRequests.
func (a *aggregation) newAuthTrustController() (*clusterauthenticationtrust.Controller, error) {
	clients, err := dynamiccertificates.NewStaticCAContent("clients", a.server.CACertPEM())
	if err != nil {
		return nil, fmt.Errorf("use the certificate authority: %w", err)
	}

	proxies, err := dynamiccertificates.NewStaticCAContent("proxies", a.server.proxyPKI.CertPEM())
	if err != nil {
		return nil, fmt.Errorf("use the certificate authority of proxies: %w", err)
	}

	return clusterauthenticationtrust.NewClusterAuthenticationTrustController(
		clusterauthenticationtrust.ClusterAuthenticationInfo{
			ClientCA:                         clients,
			RequestHeaderCA:                  proxies,
			RequestHeaderUsernameHeaders:     headerrequest.StaticStringSlice{"X-Remote-User"},
			RequestHeaderUIDHeaders:          headerrequest.StaticStringSlice{"X-Remote-Uid"},
			RequestHeaderGroupHeaders:        headerrequest.StaticStringSlice{"X-Remote-Group"},
			RequestHeaderExtraHeaderPrefixes: headerrequest.StaticStringSlice{"X-Remote-Extra-"},
			RequestHeaderAllowedNames:        headerrequest.StaticStringSlice{frontProxyUser},
		}, a.server.client), nil
}

// startAggregator builds upstream's aggregator in front of this process's own API.
func (a *aggregation) startAggregator(ctx context.Context) error {
	pair, err := a.server.proxyPKI.ClientCert("client", frontProxyUser)
	if err != nil {
		return err
	}

	// Copy the main server's configuration without its hooks, which the main server runs itself.
	generic := a.config
	generic.PostStartHooks = map[string]genericapiserver.PostStartHookConfigEntry{}
	config := apiserver.Config{
		GenericConfig: &genericapiserver.RecommendedConfig{Config: generic, SharedInformerFactory: a.server.informers},
		ExtraConfig: apiserver.ExtraConfig{
			ProxyClientCertFile: pair.File,
			ProxyClientKeyFile:  pair.File,
			ServiceResolver:     a.server.serviceResolver(),
			ProxyTransport:      newPodTransport(a.server.cfg.Dial),
		},
	}

	aggregator, err := config.Complete().NewWithDelegate(
		genericapiserver.NewEmptyDelegateWithCustomHandler(a.localHandler))
	if err != nil {
		return fmt.Errorf("make the aggregator: %w", err)
	}
	if _, err := aggregator.PrepareRun(); err != nil {
		return fmt.Errorf("make the aggregator: %w", err)
	}

	aggregator.GenericAPIServer.RunPostStartHooks(ctx)
	// Route requests to the aggregator only once it has read all APIServices. Until then, its discovery would omit the
	// built-in API groups.
	for _, complete := range aggregator.GenericAPIServer.MuxAndDiscoveryCompleteSignals() {
		select {
		case <-complete:
		case <-ctx.Done():
		}
	}

	a.aggregator.Store(aggregator)
	return nil
}

// localAPIServices returns the APIServices of the built-in group versions.
//
// They carry the "onstart" label. If a later release drops a group version, that label makes upstream's controller
// delete its APIService. Otherwise, discovery would list the group version forever.
func localAPIServices() (services []*apiregistrationv1.APIService) {
	for gv := range servedResources().GroupVersionConfigs {
		if gv.Group != apiregistrationv1.GroupName {
			services = append(services, newAPIService(gv, 17000, 15))
		}
	}
	services = append(services, newAPIService(apiextensionsv1.SchemeGroupVersion, 17000, 15))
	for _, s := range services {
		s.Labels = map[string]string{autoregister.AutoRegisterManagedLabel: "onstart"}
	}
	return services
}

// metricsAPIService returns the built-in APIService of metrics.k8s.io. A user may replace it permanently with that of a
// real metrics-server. If the user deletes it, it is not recreated until the next start, because Helm refuses to
// install metrics-server while it exists.
func metricsAPIService() *apiregistrationv1.APIService {
	return newAPIService(metricsv1beta1.SchemeGroupVersion, 100, 100)
}

// newAPIService returns the APIService of a group version that this process serves. The aggregator sorts groups and
// their versions by priority.
func newAPIService(gv schema.GroupVersion, groupPriority, versionPriority int32) *apiregistrationv1.APIService {
	return &apiregistrationv1.APIService{
		ObjectMeta: metav1.ObjectMeta{Name: gv.Version + "." + gv.Group},
		Spec: apiregistrationv1.APIServiceSpec{
			Group:                gv.Group,
			Version:              gv.Version,
			GroupPriorityMinimum: groupPriority,
			VersionPriority:      versionPriority,
		},
	}
}
