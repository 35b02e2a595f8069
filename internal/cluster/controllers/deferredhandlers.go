package controllers

import (
	"errors"
	"sync"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/informers/admissionregistration"
	"k8s.io/client-go/informers/apps"
	"k8s.io/client-go/informers/autoscaling"
	"k8s.io/client-go/informers/batch"
	"k8s.io/client-go/informers/certificates"
	"k8s.io/client-go/informers/coordination"
	"k8s.io/client-go/informers/core"
	"k8s.io/client-go/informers/discovery"
	"k8s.io/client-go/informers/internalinterfaces"
	"k8s.io/client-go/informers/networking"
	"k8s.io/client-go/informers/policy"
	"k8s.io/client-go/informers/rbac"
	"k8s.io/client-go/informers/storage"
	"k8s.io/client-go/informers/storagemigration"
	"k8s.io/client-go/tools/cache"
)

// deferringFactory is an informer factory that delays adding event handlers until all controllers are constructed. Many
// upstream constructors add their handlers before they set the fields that the handlers use. Here the informers are
// already running, so a handler could fire too early and panic.
type deferringFactory struct {
	informers.SharedInformerFactory
	gate *handlerGate
}

// handlerGate holds back the registration of event handlers until open is called.
type handlerGate struct {
	mu      sync.Mutex
	opened  bool
	waiting []*deferredRegistration
}

func (g *handlerGate) add(register func() (cache.ResourceEventHandlerRegistration, error)) (
	cache.ResourceEventHandlerRegistration, error) {
	g.mu.Lock()
	defer g.mu.Unlock()

	if g.opened {
		return register()
	}

	r := &deferredRegistration{gate: g, register: register}
	g.waiting = append(g.waiting, r)
	return r, nil
}

// open registers all waiting handlers. Handlers that are added later are registered at once.
func (g *handlerGate) open() error {
	g.mu.Lock()
	defer g.mu.Unlock()

	g.opened = true
	var errs []error
	for _, r := range g.waiting {
		var err error
		r.registered, err = r.register()
		errs = append(errs, err)
	}
	g.waiting = nil
	return errors.Join(errs...)
}

// deferredRegistration is the handle of an event handler whose registration may be delayed until handlerGate.open.
type deferredRegistration struct {
	gate       *handlerGate
	register   func() (cache.ResourceEventHandlerRegistration, error)
	registered cache.ResourceEventHandlerRegistration // set by open
}

func (r *deferredRegistration) HasSynced() bool {
	r.gate.mu.Lock()
	defer r.gate.mu.Unlock()
	return r.registered != nil && r.registered.HasSynced()
}

// HasSyncedChecker must not be called before handlerGate.open. That is safe, because only running controllers call it.
func (r *deferredRegistration) HasSyncedChecker() cache.DoneChecker {
	r.gate.mu.Lock()
	defer r.gate.mu.Unlock()
	return r.registered.HasSyncedChecker()
}

// deferringInformer is an informer that registers its event handlers through a handlerGate.
type deferringInformer struct {
	cache.SharedIndexInformer
	gate *handlerGate
}

func (i deferringInformer) AddEventHandler(
	h cache.ResourceEventHandler,
) (cache.ResourceEventHandlerRegistration, error) {
	return i.AddEventHandlerWithOptions(h, cache.HandlerOptions{})
}

func (i deferringInformer) AddEventHandlerWithResyncPeriod(h cache.ResourceEventHandler,
	d time.Duration) (cache.ResourceEventHandlerRegistration, error) {
	return i.AddEventHandlerWithOptions(h, cache.HandlerOptions{ResyncPeriod: &d})
}

func (i deferringInformer) AddEventHandlerWithOptions(h cache.ResourceEventHandler,
	o cache.HandlerOptions) (cache.ResourceEventHandlerRegistration, error) {
	return i.gate.add(func() (cache.ResourceEventHandlerRegistration, error) {
		return i.SharedIndexInformer.AddEventHandlerWithOptions(h, o)
	})
}

// InformerFor wraps each informer in a deferringInformer. Apps, Core and the other group methods below call it.
func (f deferringFactory) InformerFor(
	o runtime.Object, newInformer internalinterfaces.NewInformerFunc,
) cache.SharedIndexInformer {
	return deferringInformer{f.SharedInformerFactory.InformerFor(o, newInformer), f.gate}
}

func (f deferringFactory) Admissionregistration() admissionregistration.Interface {
	return admissionregistration.New(f, metav1.NamespaceAll, nil)
}

func (f deferringFactory) Apps() apps.Interface { return apps.New(f, metav1.NamespaceAll, nil) }

func (f deferringFactory) Autoscaling() autoscaling.Interface {
	return autoscaling.New(f, metav1.NamespaceAll, nil)
}

func (f deferringFactory) Batch() batch.Interface { return batch.New(f, metav1.NamespaceAll, nil) }

func (f deferringFactory) Certificates() certificates.Interface {
	return certificates.New(f, metav1.NamespaceAll, nil)
}

func (f deferringFactory) Coordination() coordination.Interface {
	return coordination.New(f, metav1.NamespaceAll, nil)
}

func (f deferringFactory) Core() core.Interface { return core.New(f, metav1.NamespaceAll, nil) }
func (f deferringFactory) Discovery() discovery.Interface {
	return discovery.New(f, metav1.NamespaceAll, nil)
}
func (f deferringFactory) Networking() networking.Interface {
	return networking.New(f, metav1.NamespaceAll, nil)
}
func (f deferringFactory) Policy() policy.Interface { return policy.New(f, metav1.NamespaceAll, nil) }
func (f deferringFactory) Rbac() rbac.Interface     { return rbac.New(f, metav1.NamespaceAll, nil) }
func (f deferringFactory) Storage() storage.Interface {
	return storage.New(f, metav1.NamespaceAll, nil)
}

func (f deferringFactory) Storagemigration() storagemigration.Interface {
	return storagemigration.New(f, metav1.NamespaceAll, nil)
}
