package apiserver

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"

	rbacv1 "k8s.io/api/rbac/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apiserver/pkg/authentication/user"
	genericapiserver "k8s.io/apiserver/pkg/server"
	rbacrest "k8s.io/kubernetes/pkg/registry/rbac/rest"
	"k8s.io/kubernetes/plugin/pkg/auth/authorizer/rbac/bootstrappolicy"

	"minato/internal/model"
)

// rbacPolicy contains the default permissions of users and components.
type rbacPolicy rbacrest.PolicyData

// bootstrapPolicy returns upstream's default RBAC policy, plus the permissions for nodes, minato's agents, metrics and
// services/connect.
func bootstrapPolicy() rbacPolicy {
	roles := append(bootstrappolicy.ClusterRoles(), bootstrappolicy.ControllerRoles()...)
	roles = append(roles, agentRole(), metricsReaderRole(), serviceConnectRole())

	// Nodes need an RBAC binding, because minato does not run upstream's Node authorizer.
	nodes := rbacv1.Subject{APIGroup: rbacv1.GroupName, Kind: rbacv1.GroupKind, Name: user.NodesGroup}
	agent := rbacv1.Subject{APIGroup: rbacv1.GroupName, Kind: rbacv1.UserKind, Name: agentUser}
	bindings := append(bootstrappolicy.ClusterRoleBindings(), bootstrappolicy.ControllerRoleBindings()...)
	bindings = append(bindings,
		newClusterRoleBinding("minato:nodes", "system:node", nodes),
		newClusterRoleBinding("minato:agent", "minato:agent", agent))

	p := rbacPolicy{
		ClusterRoles:        roles,
		ClusterRoleBindings: bindings,
		Roles:               maps.Clone(bootstrappolicy.NamespaceRoles()), // cloned, because upstream returns shared maps
		RoleBindings:        maps.Clone(bootstrappolicy.NamespaceRoleBindings()),
	}

	role, binding := metalLBStatusRole()
	p.Roles[metalLBNamespace] = []rbacv1.Role{role}
	p.RoleBindings[metalLBNamespace] = []rbacv1.RoleBinding{binding}
	return p
}

func (p rbacPolicy) seedObjects() []seedObject {
	var all []seedObject
	for _, o := range p.ClusterRoles {
		all = append(all, seedObject{rbacv1.Resource("clusterroles"), &o})
	}

	for _, o := range p.ClusterRoleBindings {
		all = append(all, seedObject{rbacv1.Resource("clusterrolebindings"), &o})
	}

	for _, objects := range p.Roles {
		for _, o := range objects {
			all = append(all, seedObject{rbacv1.Resource("roles"), &o})
		}
	}

	for _, objects := range p.RoleBindings {
		for _, o := range objects {
			all = append(all, seedObject{rbacv1.Resource("rolebindings"), &o})
		}
	}
	return all
}

// fingerprint returns a hash of the policy, to detect that a new release has changed it.
func (p rbacPolicy) fingerprint() string {
	data, err := json.Marshal(p)
	if err != nil {
		panic(err) // cannot happen: the policy consists of plain structs of strings
	}
	return fmt.Sprintf("%x", sha256.Sum256(data))
}

// reconcileRBAC updates the policy of an instance that was last started by another release. Like upstream, it adds
// missing rules and subjects and keeps the user's additions.
func (s *Server) reconcileRBAC(h genericapiserver.PostStartHookContext) error {
	p := bootstrapPolicy()
	data := rbacrest.PolicyData(p)
	if err := data.EnsureRBACPolicy()(h); err != nil {
		return err
	}
	if _, err := s.etcd.Put(h, rbacFingerprintKey, p.fingerprint()); err != nil {
		return fmt.Errorf("record the policy: %w", err)
	}
	return nil
}

func newClusterRoleBinding(name, role string, to rbacv1.Subject) rbacv1.ClusterRoleBinding {
	return rbacv1.ClusterRoleBinding{
		ObjectMeta: metav1.ObjectMeta{Name: name},
		RoleRef:    rbacv1.RoleRef{APIGroup: rbacv1.GroupName, Kind: "ClusterRole", Name: role},
		Subjects:   []rbacv1.Subject{to},
	}
}

// metricsReaderRole lets everyone who may view a namespace read the metrics of its pods, as metrics-server's manifest
// does.
func metricsReaderRole() rbacv1.ClusterRole {
	role := rbacv1.ClusterRole{ObjectMeta: metav1.ObjectMeta{Name: "system:aggregated-metrics-reader"}}
	role.Labels = map[string]string{}
	for _, to := range []string{"view", "edit", "admin"} {
		role.Labels["rbac.authorization.k8s.io/aggregate-to-"+to] = "true"
	}
	role.Rules = []rbacv1.PolicyRule{{
		APIGroups: []string{"metrics.k8s.io"},
		Resources: []string{"pods", "nodes"},
		Verbs:     []string{"get", "list", "watch"},
	}}
	return role
}

// metalLBStatusRole lets an agent write MetalLB's status objects, which say which nodes announce a Service.
func metalLBStatusRole() (rbacv1.Role, rbacv1.RoleBinding) {
	name := metav1.ObjectMeta{Namespace: metalLBNamespace, Name: "minato:agent"}
	role := rbacv1.Role{
		ObjectMeta: name,
		Rules: []rbacv1.PolicyRule{{
			APIGroups: []string{"metallb.io"},
			Resources: []string{"servicebgpstatuses", "servicebgpstatuses/status",
				"servicel2statuses", "servicel2statuses/status"},
			Verbs: []string{"get", "list", "watch", "create", "update", "patch", "delete"},
		}},
	}

	return role, rbacv1.RoleBinding{
		ObjectMeta: name,
		RoleRef:    rbacv1.RoleRef{APIGroup: rbacv1.GroupName, Kind: "Role", Name: name.Name},
		Subjects:   []rbacv1.Subject{{APIGroup: rbacv1.GroupName, Kind: rbacv1.UserKind, Name: agentUser}},
	}
}

// agentRole lets an agent read the objects that decide where traffic goes. The agent may write only load balancer
// addresses and Events. It needs Secrets for the certificates of Ingresses, and RBAC cannot restrict access to one type
// of Secret.
func agentRole() rbacv1.ClusterRole {
	traefik := []string{"ingressroutes", "ingressroutetcps", "ingressrouteudps", "middlewares", "middlewaretcps",
		"traefikservices", "serverstransports", "tlsoptions"}
	rule := func(group string, verbs []string, resources ...string) rbacv1.PolicyRule {
		return rbacv1.PolicyRule{APIGroups: []string{group}, Verbs: verbs, Resources: resources}
	}

	read := bootstrappolicy.Read
	role := rbacv1.ClusterRole{
		ObjectMeta: metav1.ObjectMeta{Name: "minato:agent"},
		Rules: []rbacv1.PolicyRule{
			rule("", read, "services", "nodes", "namespaces", "pods", "configmaps", "secrets"),
			rule("discovery.k8s.io", read, "endpointslices"),
			rule("networking.k8s.io", read, "ingresses", "ingressclasses", "networkpolicies"),
			rule("gateway.networking.k8s.io", read, "*"),
			rule("metallb.io", read, "ipaddresspools", "l2advertisements", "bgpadvertisements", "bgppeers", "bfdprofiles",
				"communities"),
			rule("metallb.io", []string{"patch"}, "ipaddresspools/status"),
			rule("apiextensions.k8s.io", []string{"watch"}, "customresourcedefinitions"),
			// `minato explain` finds the NetworkPolicies that block the API server's calls to a webhook.
			rule("admissionregistration.k8s.io", []string{"list"}, "validatingwebhookconfigurations",
				"mutatingwebhookconfigurations"),
			// `minato explain` reports that these objects have no effect.
			rule("cilium.io", []string{"list"}, "ciliumnetworkpolicies", "ciliumclusterwidenetworkpolicies"),
			rule("traefik.io", []string{"list"}, traefik...),
			rule("traefik.containo.us", []string{"list"}, traefik...),
			// `minato explain` reads the minato.io/ignore annotation of workloads.
			rule("apps", []string{"list"}, "daemonsets"),
			rule("batch", []string{"list"}, "jobs", "cronjobs"),
			// `minato explain` says why a pod is missing or not ready.
			rule("apps", []string{"list"}, "deployments", "statefulsets"),
			rule("", []string{"list"}, "events"),
			rule("", []string{"get"}, "pods/log"),
			// The agent writes load balancer addresses and Events.
			rule("", []string{"patch"}, "services/status"),
			rule("", []string{"create", "patch"}, "events"),
		},
	}

	for _, k := range model.ThirdPartyKinds() {
		role.Rules = append(role.Rules, rule(k.Group, read, k.Resource))
	}
	return role
}
