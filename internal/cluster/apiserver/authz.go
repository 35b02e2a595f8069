package apiserver

import (
	"context"
	"errors"
	"sync/atomic"

	"k8s.io/apiserver/pkg/authentication/user"
	"k8s.io/apiserver/pkg/authorization/authorizer"
	"k8s.io/apiserver/pkg/authorization/authorizerfactory"
	"k8s.io/apiserver/pkg/authorization/union"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/tools/cache"
	"k8s.io/kubernetes/plugin/pkg/auth/authorizer/rbac"
)

// newAuthorizer returns an RBAC authorizer. system:masters is allowed everything, even before the roles are read.
// Upstream's Node authorizer is left out: it isolates nodes from each other, and here all nodes are one process.
func newAuthorizer(inf informers.SharedInformerFactory) (authorizer.Authorizer, authorizer.RuleResolver, error) {
	v1 := inf.Rbac().V1()
	roles := rbac.New(
		&rbac.RoleGetter{Lister: v1.Roles().Lister()},
		&rbac.RoleBindingLister{Lister: v1.RoleBindings().Lister()},
		&rbac.ClusterRoleGetter{Lister: v1.ClusterRoles().Lister()},
		&rbac.ClusterRoleBindingLister{Lister: v1.ClusterRoleBindings().Lister()},
	)

	waitForRoles := awaitRoles(v1.Roles().Informer().HasSynced, v1.RoleBindings().Informer().HasSynced,
		v1.ClusterRoles().Informer().HasSynced, v1.ClusterRoleBindings().Informer().HasSynced)

	masters := authorizerfactory.NewPrivilegedGroups(user.SystemPrivilegedGroup)
	all, err := union.New(
		union.NamedAuthorizer{AuthorizerName: "masters", Authorizer: masters},
		union.NamedAuthorizer{AuthorizerName: "roles-read", Authorizer: waitForRoles},
		union.NamedAuthorizer{AuthorizerName: "rbac", Authorizer: roles},
	)
	return all, roles, err
}

// awaitRoles delays requests until the RBAC informers have synced. Otherwise, clients that reconnect right after a
// restart would get "forbidden" errors.
func awaitRoles(synced ...cache.InformerSynced) authorizer.AuthorizerFunc {
	var rolesSynced atomic.Bool
	return func(ctx context.Context, _ authorizer.Attributes) (authorizer.Decision, string, error) {
		if !rolesSynced.Load() {
			if !cache.WaitForCacheSync(ctx.Done(), synced...) {
				return authorizer.DecisionNoOpinion, "", errors.New("the roles are not read yet")
			}
			rolesSynced.Store(true)
		}
		return authorizer.DecisionNoOpinion, "", nil
	}
}
