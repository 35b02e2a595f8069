package apiserver

import (
	"fmt"
	"net/http"

	genericapiserver "k8s.io/apiserver/pkg/server"
	"k8s.io/apiserver/pkg/server/healthz"
	rbacrest "k8s.io/kubernetes/pkg/registry/rbac/rest"
)

// addHooks adds the hooks that run once the API listens, and the checks that must succeed before it is ready.
func (s *Server) addHooks(server *genericapiserver.GenericAPIServer) error {
	hooks := map[string]genericapiserver.PostStartHookFunc{"storage-readiness": server.StorageReadinessHook.Hook}
	if s.rbacOutdated {
		hooks[rbacrest.PostStartHookName] = s.reconcileRBAC
	}

	for name, hook := range hooks {
		if err := server.AddPostStartHook(name, hook); err != nil {
			return fmt.Errorf("add the hook %s: %w", name, err)
		}
	}

	allocates := healthz.NamedCheck("cluster-ips", func(*http.Request) error { return s.systemServices.checkAllocators() })
	if err := server.AddReadyzChecks(allocates); err != nil {
		return fmt.Errorf("add a check: %w", err)
	}
	return nil
}
