package apiserver

import (
	"context"
	"errors"
	"net/http"
	"strings"

	rbacv1 "k8s.io/api/rbac/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/apiserver/pkg/endpoints/request"
	"k8s.io/apiserver/pkg/registry/rest"
	"k8s.io/apiserver/pkg/server/filters"
	api "k8s.io/kubernetes/pkg/apis/core"

	"minato/internal/sys/controlsocket"
	"minato/internal/sys/tunnel"
)

// connectREST is the subresource services/connect. It is a rest.Connecter, so its requests go through admission like
// those for pods/exec.
type connectREST struct {
	serverCtx context.Context // canceled at shutdown; upstream does not close upgraded connections
	server    *tunnel.Server
}

func (connectREST) New() runtime.Object                               { return &api.Service{} }
func (connectREST) Destroy()                                          {}
func (connectREST) NewConnectOptions() (runtime.Object, bool, string) { return nil, false, "" }

// ConnectMethods omits GET, so that permission to read everything does not allow connections.
func (connectREST) ConnectMethods() []string { return []string{http.MethodPost} }

func (c connectREST) Connect(
	ctx context.Context, name string, _ runtime.Object, responder rest.Responder,
) (http.Handler, error) {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		err := c.server.Serve(c.serverCtx, w, r, request.NamespaceValue(ctx), name)
		status := metav1.Status{Status: metav1.StatusFailure, Code: http.StatusServiceUnavailable}
		switch {
		case err == nil:
			return
		case errors.Is(err, tunnel.ErrBadRequest):
			status.Code = http.StatusBadRequest
		case errors.Is(err, tunnel.ErrNoService):
			status.Code = http.StatusNotFound
		case errors.Is(err, tunnel.ErrTooManyConnections):
			status.Code = http.StatusTooManyRequests
		}

		status.Message = err.Error()
		responder.Error(&apierrors.StatusError{ErrStatus: status})
	}), nil
}

// serviceConnectRole grants services/connect to the edit and admin roles, which may already port-forward to pods.
func serviceConnectRole() rbacv1.ClusterRole {
	const to = "rbac.authorization.k8s.io/aggregate-to-"
	return rbacv1.ClusterRole{
		ObjectMeta: metav1.ObjectMeta{
			Name:   "minato:connect",
			Labels: map[string]string{to + "edit": "true", to + "admin": "true"},
		},
		Rules: []rbacv1.PolicyRule{{
			APIGroups: []string{""},
			Resources: []string{tunnel.Subresource},
			Verbs:     []string{"create"},
		}},
	}
}

// longRunningCheck identifies the requests that have no timeout: upstream's usual ones such as watch and exec,
// services/connect, and the paths of Config.InstanceHandler.
func longRunningCheck() request.LongRunningRequestCheck {
	upstream := filters.BasicLongRunningRequestCheck(sets.NewString("watch", "proxy"),
		sets.NewString("attach", "exec", "proxy", "log", "portforward"))
	return func(r *http.Request, i *request.RequestInfo) bool {
		return upstream(r, i) || isServiceConnect(i.APIGroup, i.Resource, i.Subresource) ||
			strings.HasPrefix(i.Path, controlsocket.APIPath+"/")
	}
}

func isServiceConnect(group, resource, subresource string) bool {
	return group == "" && subresource != "" && resource+"/"+subresource == tunnel.Subresource
}

// instanceHandler wraps Config.InstanceHandler so that its requests are canceled with serverCtx. Otherwise an open
// dashboard would delay every shutdown.
func instanceHandler(serverCtx context.Context, h http.Handler) http.Handler {
	return http.StripPrefix(controlsocket.APIPath, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithCancel(r.Context())
		defer cancel()
		defer context.AfterFunc(serverCtx, cancel)()
		h.ServeHTTP(w, r.WithContext(ctx))
	}))
}
