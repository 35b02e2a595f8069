package apiserver

import (
	"context"
	"fmt"
	"io"
	"path"
	"sync"
	"sync/atomic"

	clientv3 "go.etcd.io/etcd/client/v3"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apiserver/pkg/admission"
)

// lazyAdmission builds admission plugins when they are needed for the first time.
type lazyAdmission struct {
	server      *Server
	ctx         context.Context // of the server
	initializer admission.PluginInitializer
}

// register adds a placeholder for one of upstream's admission plugins. The real plugin is built only once an object of
// configResource exists, such as a ValidatingWebhookConfiguration.
func (l lazyAdmission) register(plugins *admission.Plugins, name string, register func(*admission.Plugins),
	configResource schema.GroupResource) error {
	found, err := l.server.etcd.Get(l.ctx, path.Join(keyPrefix, resourcePrefix(configResource))+"/",
		clientv3.WithPrefix(), clientv3.WithCountOnly())
	if err != nil {
		return fmt.Errorf("look for %s: %w", configResource, err)
	}

	p := &lazyPlugin{
		configResource: configResource,
		build: sync.OnceValues(func() (admission.Interface, error) {
			upstream := admission.NewPlugins()
			register(upstream)
			plugin, err := upstream.InitPlugin(name, nil, l.initializer)
			l.server.informers.Start(l.ctx.Done()) // start the informers that the plugin has just registered
			return plugin, err
		}),
	}

	// An object from an earlier run may already configure the plugin.
	p.isConfigured.Store(found.Count > 0)
	plugins.Register(name, func(io.Reader) (admission.Interface, error) { return p, nil })
	return nil
}

// lazyPlugin stands in for an admission plugin until the first object that configures the plugin is created. Most
// clusters have no such object, and so never pay for the plugin's informers and expression compiler.
type lazyPlugin struct {
	configResource schema.GroupResource
	isConfigured   atomic.Bool
	build          func() (admission.Interface, error)
}

func (*lazyPlugin) Handles(admission.Operation) bool { return true }

// pluginFor returns upstream's plugin if it handles the request, and otherwise nil.
func (p *lazyPlugin) pluginFor(a admission.Attributes) (admission.Interface, error) {
	if a.GetOperation() == admission.Create && a.GetResource().GroupResource() == p.configResource {
		p.isConfigured.Store(true)
	}
	if !p.isConfigured.Load() {
		return nil, nil
	}
	plugin, err := p.build()
	if err != nil || !plugin.Handles(a.GetOperation()) {
		return nil, err
	}
	return plugin, nil
}

func (p *lazyPlugin) Admit(ctx context.Context, a admission.Attributes, o admission.ObjectInterfaces) error {
	plugin, err := p.pluginFor(a)
	if m, ok := plugin.(admission.MutationInterface); ok {
		return m.Admit(ctx, a, o)
	}
	return err
}

func (p *lazyPlugin) Validate(ctx context.Context, a admission.Attributes, o admission.ObjectInterfaces) error {
	plugin, err := p.pluginFor(a)
	if v, ok := plugin.(admission.ValidationInterface); ok {
		return v.Validate(ctx, a, o)
	}
	return err
}
