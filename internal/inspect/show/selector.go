package show

import (
	"cmp"
	"fmt"
	"strings"

	"minato/internal/model"
	"minato/internal/sys/controlsocket"
	"minato/internal/text/typo"
)

// ResolveService finds the Service named by q.Selector, which is svc/NAME, svc/NAMESPACE/NAME, NAMESPACE/NAME or NAME.
// For an empty selector it returns an empty name, which stands for all Services.
func ResolveService(s *model.Snapshot, q controlsocket.Query) (n model.ServiceName, err error) {
	n = ParseSelector(q)
	if q.Selector != "" && s.Service(n) == nil {
		return n, NotFoundError(s, n)
	}
	return n, nil
}

// ParseSelector is like ResolveService, but does not check that the Service exists.
func ParseSelector(q controlsocket.Query) model.ServiceName {
	if q.Selector == "" {
		return model.ServiceName{}
	}

	name := strings.TrimPrefix(strings.TrimPrefix(q.Selector, "service/"), "svc/")
	if namespace, rest, ok := strings.Cut(name, "/"); ok {
		return model.ServiceName{Namespace: namespace, Name: rest}
	}
	return model.ServiceName{Namespace: cmp.Or(q.Namespace, "default"), Name: name}
}

// ResolveFilter is like ResolveService, but also accepts the selector NAMESPACE/, for all Services of a namespace. The
// result then has no Name.
func ResolveFilter(s *model.Snapshot, q controlsocket.Query) (model.ServiceName, error) {
	if namespace, ok := q.SelectedNamespace(); ok {
		return model.ServiceName{Namespace: namespace}, nil
	}
	return ResolveService(s, q)
}

// selects reports whether a result of ResolveFilter includes a Service.
func selects(only, service model.ServiceName) bool {
	if only.Name == "" {
		return only.Namespace == "" || only.Namespace == service.Namespace
	}
	return only == service
}

// NotFoundError is the error for a Service that does not exist. It suggests the one that may be meant.
func NotFoundError(s *model.Snapshot, name model.ServiceName) error {
	hint := "`kubectl get services -A` lists all"
	for svc := range s.Services() {
		n := svc.Name
		if n.Name == name.Name {
			hint = fmt.Sprintf("there is one in namespace %s (add -n %[1]s)", n.Namespace)
			break
		}
		if n.Namespace == name.Namespace && typo.IsSimilar(n.Name, name.Name) {
			hint = fmt.Sprintf("did you mean %s?", n.Name)
			break
		}
	}
	return fmt.Errorf("there is no Service %s; %s: %w", name, hint, controlsocket.ErrNotFound)
}
