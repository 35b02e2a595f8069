package podlookup

import (
	"cmp"

	admissionv1 "k8s.io/api/admissionregistration/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"minato/internal/gather/facts"
	"minato/internal/model"
	"minato/internal/source"
)

// Webhooks returns the admission webhooks behind a Service.
func (p *Lookup) Webhooks(service model.ServiceName) []facts.Webhook {
	if p.webhooks == nil && p.Client != nil {
		p.webhooks = map[model.ServiceName][]facts.Webhook{}
		for _, k := range []source.Kind{source.ValidatingWebhookKind, source.MutatingWebhookKind} {
			forEachObject(p, k, source.Query{}, func(o source.Object) { p.addWebhooks(o) })
		}
	}
	return p.webhooks[service]
}

// addWebhooks records the webhooks of a validating or mutating webhook configuration by Service. It ignores objects of
// other kinds.
func (p *Lookup) addWebhooks(o runtime.Object) {
	add := func(name string, s *admissionv1.ServiceReference, failure *admissionv1.FailurePolicyType) {
		if s == nil {
			return
		}
		if p.webhooks == nil {
			p.webhooks = map[model.ServiceName][]facts.Webhook{}
		}
		service := model.ServiceName{Namespace: s.Namespace, Name: s.Name}
		p.webhooks[service] = append(p.webhooks[service], facts.Webhook{
			Name:           name,
			Port:           uint16(*cmp.Or(s.Port, new(int32(443)))),
			IgnoresFailure: failure != nil && *failure == admissionv1.Ignore,
		})
	}

	switch o := o.(type) {
	case *admissionv1.ValidatingWebhookConfiguration:
		for _, w := range o.Webhooks {
			add(w.Name, w.ClientConfig.Service, w.FailurePolicy)
		}
	case *admissionv1.MutatingWebhookConfiguration:
		for _, w := range o.Webhooks {
			add(w.Name, w.ClientConfig.Service, w.FailurePolicy)
		}
	}
}
