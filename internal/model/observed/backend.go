package observed

import (
	"unique"

	"minato/internal/model"
)

// BackendID identifies a port of a Service. It is a single pointer, so that counting a request hashes no names. The
// zero value means that there is no backend.
type BackendID struct{ handle unique.Handle[servicePort] }

type servicePort struct {
	service model.ServiceName
	port    uint16
}

// NewBackendID returns the same ID whenever it gets the same arguments.
func NewBackendID(service model.ServiceName, port uint16) BackendID {
	if service.Name == "" {
		return BackendID{}
	}
	return BackendID{unique.Make(servicePort{service, port})}
}

// ServicePort returns the arguments of NewBackendID.
func (id BackendID) ServicePort() (model.ServiceName, uint16) {
	if id == (BackendID{}) {
		return model.ServiceName{}, 0
	}
	value := id.handle.Value()
	return value.service, value.port
}
