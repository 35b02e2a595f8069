package statuswriter

import (
	corev1 "k8s.io/api/core/v1"

	"minato/internal/model"
	"minato/internal/statuswriter/events"
)

// RecordRequestFailure records an Event on the Ingress or Gateway API route of a failed request. It does not block. It
// has no rate limit, because the proxy already applies one.
func (a API) RecordRequestFailure(f model.BackendFailure) {
	s := a.Source.Current()
	object := model.ConfigObject{Kind: f.Route.Kind, Name: f.Route.ObjectName}
	if r := s.GatewayAPI.Route(f.Route); r != nil {
		object.APIVersion = model.GatewayGroup + "/v1"
		object.UID = r.UID
	} else if i := s.Ingress(object.Name); i != nil && object.Kind == "Ingress" {
		object.APIVersion = "networking.k8s.io/v1"
		object.UID = i.UID
	} else {
		return
	}

	backend, _ := f.Backend.MarshalText() // it never fails
	a.Events.AnnotatedEventf(events.ObjectReference(object),
		map[string]string{model.BackendFailureAnnotation: string(backend)},
		corev1.EventTypeWarning, model.BackendFailureReason, "%s", f.Text)
}
