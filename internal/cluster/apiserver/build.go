package apiserver

import (
	"context"
	"crypto/tls"
	"fmt"
	"net/http"
	"net/netip"
	"time"

	"github.com/google/uuid"
	apiextensionsv1 "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1"
	apiextensions "k8s.io/apiextensions-apiserver/pkg/apiserver"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apiserver/pkg/authorization/authorizer"
	"k8s.io/apiserver/pkg/endpoints/discovery/aggregated"
	apiopenapi "k8s.io/apiserver/pkg/endpoints/openapi"
	genericapiserver "k8s.io/apiserver/pkg/server"
	"k8s.io/apiserver/pkg/server/dynamiccertificates"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	aggregatorscheme "k8s.io/kube-aggregator/pkg/apiserver/scheme"
	"k8s.io/kube-openapi/pkg/common"
	"k8s.io/kube-openapi/pkg/common/restfuladapter"
	"k8s.io/kubernetes/pkg/api/legacyscheme"
	"k8s.io/kubernetes/pkg/generated/openapi"
	"k8s.io/kubernetes/pkg/routes"
	"k8s.io/kubernetes/pkg/serviceaccount"

	"minato/internal/cluster/apiserver/metrics"
	"minato/internal/sys/controlsocket"
)

// resyncPeriod is the default resync period of the informers. It must not be zero, because then handlers that ask for
// another period would get no resync at all.
const resyncPeriod = 12 * time.Hour

// buildServer builds the API server: first TLS and the loopback client, then authentication and authorization, and then
// the resources.
func (s *Server) buildServer(ctx context.Context) (*genericapiserver.GenericAPIServer, error) {
	cfg := genericapiserver.NewConfig(legacyscheme.Codecs)
	if err := s.configureTLS(cfg); err != nil {
		return nil, err
	}

	var err error
	if s.client, err = kubernetes.NewForConfig(s.loopback); err != nil {
		return nil, fmt.Errorf("make the API server's own client: %w", err)
	}

	s.informers = informers.NewSharedInformerFactoryWithOptions(s.client, resyncPeriod,
		informers.WithTransform(withoutManagedFields))
	if s.PodIndex, err = newPodIndex(s.informers); err != nil {
		return nil, fmt.Errorf("make the index of pods: %w", err)
	}

	key, err := s.pki.SigningKey("serviceaccounts")
	if err != nil {
		return nil, err
	}

	tokens, err := newTokenConfig(s.cfg.ClusterDomain, key)
	if err != nil {
		return nil, err
	}

	authz, rules, err := newAuthorizer(s.informers)
	if err != nil {
		return nil, err
	}

	cfg.Authorization.Authorizer = authz
	cfg.Authentication.APIAudiences = tokens.audiences()
	s.secretTokenGenerator = tokens.legacyGenerator
	cfg.Authentication.Authenticator, err = newAuthenticator(cfg.SecureServing.ClientCA, tokens, s.client, s.informers,
		s.expiringClients)
	if err != nil {
		return nil, err
	}
	if cfg.AdmissionControl, err = s.buildAdmissionChain(ctx, authz); err != nil {
		return nil, err
	}

	cfg.AuditBackend = auditLog{s.cfg.Log}
	cfg.AuditPolicyRuleEvaluator = auditLog{}
	s.configureDiscoveryAndStorage(cfg)
	checkEtcdFeatures(ctx, s.etcd)
	// Write the initial objects into the store before any registry reads it.
	seeder := seeder{etcd: s.etcd, options: cfg.RESTOptionsGetter, serviceCIDRs: s.cfg.ServiceCIDRs}
	if s.rbacOutdated, err = seeder.seed(ctx); err != nil {
		return nil, err
	}

	if s.cfg.Seed != nil {
		if err := s.cfg.Seed(ctx, s.etcd, keyPrefix); err != nil {
			return nil, err
		}
	}
	return s.assembleServer(ctx, cfg, tokens, rules)
}

// configureTLS sets the listeners, the serving certificate and the configuration of the process's own clients.
func (s *Server) configureTLS(cfg *genericapiserver.Config) error {
	names := []string{"localhost", "kubernetes", "kubernetes.default", "kubernetes.default.svc",
		"kubernetes.default.svc." + s.cfg.ClusterDomain}
	addrs := []netip.Addr{netip.MustParseAddr("127.0.0.1"), netip.IPv6Loopback(), s.cfg.AdvertiseAddr.Addr(),
		apiServiceIP(s.cfg.ServiceCIDRs[0])}
	if _, err := s.pki.ServerCert(s.servingCert.Name(), names, addrs); err != nil {
		return err
	}

	ca, err := dynamiccertificates.NewStaticCAContent("clients", s.pki.CertPEM())
	if err != nil {
		return fmt.Errorf("use the certificate authority: %w", err)
	}

	cfg.SecureServing = &genericapiserver.SecureServingInfo{
		Listener: s.cfg.Listeners[0],
		Cert:     s.servingCert,
		ClientCA: ca,
	}
	s.loopback = &rest.Config{
		Host:            "https://" + s.cfg.Listeners[0].Addr().String(),
		QPS:             -1, // no client-side rate limit
		UserAgent:       "minato",
		BearerToken:     uuid.NewString(), // valid only in this process and until it ends
		TLSClientConfig: rest.TLSClientConfig{CAData: s.pki.CertPEM(), ServerName: "localhost"},
		ContentConfig: rest.ContentConfig{
			ContentType:        runtime.ContentTypeProtobuf,
			AcceptContentTypes: runtime.ContentTypeProtobuf + "," + runtime.ContentTypeJSON,
		},
	}

	s.loopback.Dial = s.loopbackDialer.dial
	s.loopback.DisableCompression = true
	s.loopback.WarningHandler = rest.NoWarnings{} // warnings about deprecated APIs are for users
	cfg.LoopbackClientConfig = s.loopback
	return nil
}

// configureDiscoveryAndStorage sets the API's documentation, discovery and version, and where it stores its objects.
func (s *Server) configureDiscoveryAndStorage(cfg *genericapiserver.Config) {
	cfg.OpenAPIV3Config = genericapiserver.DefaultOpenAPIV3Config(openapi.GetOpenAPIDefinitions, s.definitionNamer())
	cfg.OpenAPIV3Config.Info.Title = "Kubernetes"

	// Set this callback explicitly. If it were nil, building the first document would install a default callback that
	// keeps all OpenAPI definitions in memory forever.
	cfg.OpenAPIV3Config.GetOperationIDAndTagsFromRoute = func(r common.Route) (string, []string, error) {
		return apiopenapi.GetOperationIDAndTags(r.(*restfuladapter.RouteAdapter).Route)
	}

	cfg.SkipOpenAPIInstallation = true // installOpenAPI serves the documents instead
	cfg.EffectiveVersion = newEffectiveVersion()
	cfg.AggregatedDiscoveryGroupManager = aggregated.NewResourceManager("apis")
	cfg.MergedResourceConfig = servedResources()
	cfg.PublicAddress = s.cfg.AdvertiseAddr.Addr().AsSlice()
	cfg.EnableProfiling = false
	cfg.LongRunningFunc = longRunningCheck()
	cfg.RESTOptionsGetter = storageOptions{
		store:     s.store,
		scheme:    legacyscheme.Scheme,
		codecs:    legacyscheme.Codecs,
		mediaType: runtime.ContentTypeProtobuf,
	}
}

// definitionNamer names the types in OpenAPI documents.
func (s *Server) definitionNamer() *apiopenapi.DefinitionNamer {
	return apiopenapi.NewDefinitionNamer(legacyscheme.Scheme, apiextensions.Scheme,
		aggregatorscheme.Scheme, s.metricsScheme)
}

// assembleServer creates the main server in front of the CRD server, and installs the API groups and other paths.
func (s *Server) assembleServer(ctx context.Context, cfg *genericapiserver.Config, tokens tokenConfig,
	rules authorizer.RuleResolver) (*genericapiserver.GenericAPIServer, error) {
	s.lazyCRDs = &lazyCRDs{etcd: s.etcd, stopping: ctx.Done(), activated: map[schema.GroupResource]chan struct{}{}}
	crds, err := s.buildCRDServer(cfg)
	if err != nil {
		return nil, err
	}

	s.lazyCRDs.crds = crds.Informers.Apiextensions().V1().CustomResourceDefinitions().Lister()
	aggregation := &aggregation{
		server: s,
		crds:   crds.Informers.Apiextensions().V1().CustomResourceDefinitions(),
		config: *cfg,
	}

	// Requests pass through these handlers in order: upstream's filters (such as authentication), aggregation, lazyCRDs,
	// and the main server.
	cfg.BuildHandlerChainFunc = func(h http.Handler, c *genericapiserver.Config) http.Handler {
		aggregation.localHandler = s.lazyCRDs.wrapHandler(h)
		return genericapiserver.DefaultBuildHandlerChain(aggregation, c)
	}

	server, err := cfg.Complete(s.informers).New("minato", crds.GenericAPIServer)
	if err != nil {
		return nil, fmt.Errorf("make the API server: %w", err)
	}
	if s.runAggregation, err = aggregation.newControllers(ctx); err != nil {
		return nil, err
	}

	// Legacy discovery lists only the main server's own groups, so add the CRD server's group, apiextensions.k8s.io.
	v1 := metav1.GroupVersionForDiscovery{GroupVersion: apiextensionsv1.SchemeGroupVersion.String(), Version: "v1"}
	server.DiscoveryGroupManager.AddGroup(metav1.APIGroup{
		Name:             apiextensionsv1.GroupName,
		Versions:         []metav1.GroupVersionForDiscovery{v1},
		PreferredVersion: v1,
	})

	server.ShutdownTimeout = shutdownTimeout
	s.crds = crds
	if err := s.installAPIGroups(ctx, cfg, server, tokens, rules); err != nil {
		return nil, err
	}

	// Publish the OpenID discovery document and the public keys for ServiceAccount tokens.
	keys, err := serviceaccount.NewOpenIDMetadataProvider(tokens.issuer, "", cfg.ExternalAddress, tokens.keys)
	if err != nil {
		return nil, fmt.Errorf("publish the keys of ServiceAccount tokens: %w", err)
	}

	routes.NewOpenIDMetadataServer(keys).Install(server.Handler.GoRestfulContainer)
	if s.cfg.InstanceHandler != nil {
		server.Handler.NonGoRestfulMux.UnlistedHandlePrefix(controlsocket.APIPath+"/",
			instanceHandler(ctx, s.cfg.InstanceHandler))
	}

	s.installOpenAPI(server, cfg.OpenAPIV3Config)
	return server, s.addHooks(server)
}

// installAPIGroups installs the core group and all other built-in groups. It also sets s.nodePorts and
// s.systemServices, which need the core group's allocators.
func (s *Server) installAPIGroups(ctx context.Context, cfg *genericapiserver.Config,
	server *genericapiserver.GenericAPIServer,
	tokens tokenConfig, rules authorizer.RuleResolver) error {
	kubelet, err := s.kubeletClientConfig(s.cfg.Dial)
	if err != nil {
		return err
	}

	c := coreGroupBuilder{
		options:       cfg.RESTOptionsGetter,
		cfg:           s.cfg,
		client:        s.client,
		informers:     s.informers,
		authz:         cfg.Authorization.Authorizer,
		tokens:        tokens,
		kubeletConfig: kubelet,
		transport:     newPodTransport(s.cfg.Dial),
		kubeletConns:  s.kubeletConnections(s.cfg.Dial),
	}

	resources, err := c.build(ctx)
	if err != nil {
		return fmt.Errorf("build the core resources: %w", err)
	}

	s.nodePorts = c.nodePorts
	s.systemServices = &systemServices{
		cfg:          s.cfg,
		client:       s.client,
		ipAllocators: c.ipAllocators,
		created:      make(chan struct{}),
	}
	info := genericapiserver.NewDefaultAPIGroupInfo("", legacyscheme.Scheme, legacyscheme.ParameterCodec,
		legacyscheme.Codecs)
	info.VersionedResourcesStorageMap["v1"] = resources
	if err := server.InstallLegacyAPIGroup(genericapiserver.DefaultLegacyAPIPrefix, &info); err != nil {
		return fmt.Errorf("install the core resources: %w", err)
	}

	infos, err := buildAPIGroups(cfg, s.client, rules, s.cfg.EventTTL)
	if err != nil {
		return err
	}

	infos = append(infos, metrics.NewAPIGroup(s.metricsScheme, metricsSource(s.client, s.informers)))
	if err := server.InstallAPIGroups(infos...); err != nil {
		return fmt.Errorf("install the API groups: %w", err)
	}
	return nil
}

// insecureTLS skips verification. It is for upstream's proxies, whose targets may be any pod with any certificate.
func insecureTLS() *tls.Config { return &tls.Config{InsecureSkipVerify: true} }
