package apiserver

import (
	"context"
	"fmt"
	"io"
	"time"

	admissionregistrationv1 "k8s.io/api/admissionregistration/v1"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/apiserver/pkg/admission"
	"k8s.io/apiserver/pkg/admission/initializer"
	"k8s.io/apiserver/pkg/admission/plugin/namespace/lifecycle"
	mutatingpolicy "k8s.io/apiserver/pkg/admission/plugin/policy/mutating"
	validatingpolicy "k8s.io/apiserver/pkg/admission/plugin/policy/validating"
	"k8s.io/apiserver/pkg/admission/plugin/resourcequota"
	mutatingwebhook "k8s.io/apiserver/pkg/admission/plugin/webhook/mutating"
	validatingwebhook "k8s.io/apiserver/pkg/admission/plugin/webhook/validating"
	"k8s.io/apiserver/pkg/authorization/authorizer"
	utilfeature "k8s.io/apiserver/pkg/util/feature"
	"k8s.io/client-go/discovery/cached/memory"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/restmapper"
	controlplane "k8s.io/kubernetes/pkg/controlplane/apiserver/admission"
	certapproval "k8s.io/kubernetes/plugin/pkg/admission/certificates/approval"
	"k8s.io/kubernetes/plugin/pkg/admission/certificates/ctbattest"
	certsigning "k8s.io/kubernetes/plugin/pkg/admission/certificates/signing"
	certsubject "k8s.io/kubernetes/plugin/pkg/admission/certificates/subjectrestriction"
	"k8s.io/kubernetes/plugin/pkg/admission/defaulttolerationseconds"
	"k8s.io/kubernetes/plugin/pkg/admission/limitranger"
	"k8s.io/kubernetes/plugin/pkg/admission/network/defaultingressclass"
	"k8s.io/kubernetes/plugin/pkg/admission/nodetaint"
	"k8s.io/kubernetes/plugin/pkg/admission/podresize"
	"k8s.io/kubernetes/plugin/pkg/admission/podtopologylabels"
	"k8s.io/kubernetes/plugin/pkg/admission/priority"
	"k8s.io/kubernetes/plugin/pkg/admission/runtimeclass"
	"k8s.io/kubernetes/plugin/pkg/admission/security/podsecurity"
	"k8s.io/kubernetes/plugin/pkg/admission/serviceaccount"
	"k8s.io/kubernetes/plugin/pkg/admission/storage/persistentvolume/resize"
	"k8s.io/kubernetes/plugin/pkg/admission/storage/storageclass/setdefault"
	"k8s.io/kubernetes/plugin/pkg/admission/storage/storageobjectinuseprotection"
)

// buildAdmissionChain returns upstream's default admission plugins in upstream's order, plus minato's NotEnforced
// plugin. It omits NodeDeclaredFeatureValidator, because minato's kubelets declare no features. The plugins for
// webhooks and admission policies are built on first use.
func (s *Server) buildAdmissionChain(ctx context.Context, authz authorizer.Authorizer) (admission.Interface, error) {
	init, err := s.admissionInitializers(ctx, authz)
	if err != nil {
		return nil, err
	}

	plugins := admission.NewPlugins()
	lazy := lazyAdmission{s, ctx, init}
	var names []string
	for _, p := range []struct {
		name         string
		register     func(*admission.Plugins)
		configuredBy string // if set, the plugin is built only once an object of this resource exists
	}{
		{lifecycle.PluginName, lifecycle.Register, ""},
		{limitranger.PluginName, limitranger.Register, ""},
		{serviceaccount.PluginName, serviceaccount.Register, ""},
		{nodetaint.PluginName, nodetaint.Register, ""},
		{podsecurity.PluginName, podsecurity.Register, ""},
		{priority.PluginName, priority.Register, ""},
		{defaulttolerationseconds.PluginName, defaulttolerationseconds.Register, ""},
		{setdefault.PluginName, setdefault.Register, ""},
		{storageobjectinuseprotection.PluginName, storageobjectinuseprotection.Register, ""},
		{resize.PluginName, resize.Register, ""},
		{runtimeclass.PluginName, runtimeclass.Register, ""},
		{certapproval.PluginName, certapproval.Register, ""},
		{certsigning.PluginName, certsigning.Register, ""},
		{ctbattest.PluginName, ctbattest.Register, ""},
		{certsubject.PluginName, certsubject.Register, ""},
		{defaultingressclass.PluginName, defaultingressclass.Register, ""},
		{podtopologylabels.PluginName, podtopologylabels.Register, ""},
		{podresize.PluginName, podresize.Register, ""},
		{notEnforcedPlugin, s.registerNotEnforced, ""},
		{mutatingpolicy.PluginName, mutatingpolicy.Register, "mutatingadmissionpolicybindings"},
		{mutatingwebhook.PluginName, mutatingwebhook.Register, "mutatingwebhookconfigurations"},
		{validatingpolicy.PluginName, validatingpolicy.Register, "validatingadmissionpolicybindings"},
		{validatingwebhook.PluginName, validatingwebhook.Register, "validatingwebhookconfigurations"},
		{resourcequota.PluginName, resourcequota.Register, ""},
	} {
		names = append(names, p.name)
		if p.configuredBy == "" {
			p.register(plugins)
			continue
		}
		if err := lazy.register(plugins, p.name, p.register, admissionregistrationv1.Resource(p.configuredBy)); err != nil {
			return nil, err
		}
	}

	chain, err := plugins.NewFromPlugins(names, emptyPluginConfig{}, init, nil)
	if err != nil {
		return nil, fmt.Errorf("build the admission chain: %w", err)
	}
	return chain, nil
}

// discoveryPeriod is how often admission policies refresh their list of kinds, to find new paramKinds. It is upstream's
// value.
const discoveryPeriod = 10 * time.Second

// admissionInitializers returns the initializers that give the plugins their clients, informers and settings.
func (s *Server) admissionInitializers(ctx context.Context, authz authorizer.Authorizer) (admission.PluginInitializers,
	error) {
	config := controlplane.Config{
		LoopbackClientConfig: s.loopback,
		ExternalInformers:    s.informers,
		APIResourceConfig:    servedResources(),
	}

	controlPlaneInitializers, err := config.New(newPodTransport(s.cfg.Dial), nil, s.serviceResolver(), nil)
	if err != nil {
		return nil, fmt.Errorf("configure admission: %w", err)
	}

	dynamicClient, err := dynamic.NewForConfig(s.loopback)
	if err != nil {
		return nil, fmt.Errorf("make the client for parameters of policies: %w", err)
	}

	// The mapper caches discovery, so reset it regularly to learn about new kinds.
	mapper := restmapper.NewDeferredDiscoveryRESTMapper(memory.NewMemCacheClient(s.client.Discovery()))
	s.running.Go(func() {
		wait.UntilWithContext(ctx, func(context.Context) { mapper.Reset() }, discoveryPeriod)
	})

	generic := initializer.New(s.client, dynamicClient, s.informers, authz, utilfeature.DefaultFeatureGate,
		newEffectiveVersion(), ctx.Done(), mapper)
	return append(admission.PluginInitializers{generic}, controlPlaneInitializers...), nil
}

// emptyPluginConfig leaves every admission plugin at its defaults.
type emptyPluginConfig struct{}

func (emptyPluginConfig) ConfigFor(string) (io.Reader, error) { return nil, nil }
