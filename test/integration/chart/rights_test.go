package chart

import (
	"fmt"
	"path"
	"slices"
	"strings"
	"testing"

	admissionv1 "k8s.io/api/admissionregistration/v1"
	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
)

// rules returns all rules that are bound to an account, in any namespace.
func (all objects) rules(t *testing.T, account string) (rules []rbacv1.PolicyRule) {
	t.Helper()
	isAccount := func(s rbacv1.Subject) bool { return path.Join(s.Namespace, s.Name) == account }
	for _, object := range all {
		switch b := object.(type) {
		case *rbacv1.ClusterRoleBinding:
			if slices.ContainsFunc(b.Subjects, isAccount) {
				rules = append(rules, get[*rbacv1.ClusterRole](t, all, "ClusterRole "+b.RoleRef.Name).Rules...)
			}
		case *rbacv1.RoleBinding:
			switch {
			case !slices.ContainsFunc(b.Subjects, isAccount):
			case b.RoleRef.Kind == "ClusterRole":
				rules = append(rules, get[*rbacv1.ClusterRole](t, all, "ClusterRole "+b.RoleRef.Name).Rules...)
			default:
				rules = append(rules, get[*rbacv1.Role](t, all, "Role "+path.Join(b.Namespace, b.RoleRef.Name)).Rules...)
			}
		}
	}
	return rules
}

func TestEachWorkloadHasOnlyTheRightsOfItsJob(t *testing.T) {
	const agent, dns, ingress = "minato-system/minato-agent", "kube-system/minato-dns", "minato-system/minato-ingress"
	const controller = "minato-system/minato-controller"
	all := installation{}.objects(t)
	for resource, want := range map[string][]string{
		"endpointslices":   {agent, dns, ingress, controller},
		"secrets":          {agent, ingress, controller}, // but for Ingress, only in the namespace of the pools
		"ingresses/status": {ingress},
		"gateways/status":  {ingress},
		"services/status":  {controller},
		"*":                nil,
	} {
		var got []string
		for _, account := range []string{agent, dns, ingress, controller} {
			if slices.ContainsFunc(all.rules(t, account), func(r rbacv1.PolicyRule) bool {
				return slices.Contains(r.Resources, resource)
			}) {
				got = append(got, account)
			}
		}
		if !slices.Equal(got, want) {
			t.Errorf("%v have a right to %s, want %v", got, resource, want)
		}
	}
}

func TestNodesWriteOnlyEventsAndTheirOwnLeases(t *testing.T) {
	for _, values := range []string{"", "agent: {createPoolNamespace: false, poolNamespaceExists: true}"} {
		all := installation{values: values}.objects(t)
		for _, r := range all.rules(t, "minato-system/minato-agent") {
			writes := slices.ContainsFunc(r.Verbs, func(v string) bool { return v != "get" && v != "list" && v != "watch" })
			if writes && r.Resources[0] != "events" && (r.Resources[0] != "leases" || r.ResourceNames == nil) {
				t.Errorf("with %q, nodes may %v %v", values, r.Verbs, r.Resources)
			}
		}
		for key, object := range all {
			if r, ok := object.(*rbacv1.ClusterRole); ok && slices.ContainsFunc(r.Rules, namesPods) {
				t.Errorf("with %q, %s has a right to pods", values, key)
			}
		}
		if slices.ContainsFunc(get[*rbacv1.Role](t, all, "Role kube-system/minato-kube-proxy").Rules, namesPods) {
			t.Errorf("with %q, nodes may list the pods of kube-system", values)
		}
	}
}

// Argo CD does not apply the Leases of a chart.
func TestAnAccountMayCreateJustTheLeasesThatItUpdates(t *testing.T) {
	all := installation{}.objects(t)
	for _, account := range []string{"minato-system/minato-agent", "kube-system/minato-dns", "minato-system/minato-ingress",
		"minato-system/minato-controller"} {
		for _, r := range all.rules(t, account) {
			if slices.Contains(r.Resources, "leases") &&
				(r.ResourceNames == nil || slices.Contains(r.Verbs, "create") != slices.Contains(r.Verbs, "update")) {
				t.Errorf("%s may %v the Leases %v", account, r.Verbs, r.ResourceNames)
			}
		}
	}
}

func TestAgentsWithoutAControllerMayCreateOnlyTheLeaseOfTheLeader(t *testing.T) {
	rules := get[*rbacv1.Role](t, plain(t).objects(t), "Role kube-system/minato-leader").Rules
	if len(rules) != 1 || !slices.Equal(rules[0].ResourceNames, []string{"minato"}) ||
		!slices.Equal(rules[0].Verbs, []string{"get", "create", "update"}) {
		t.Errorf("agents have the rules %+v", rules)
	}
}

func namesPods(r rbacv1.PolicyRule) bool { return slices.Contains(r.Resources, "pods") }

func TestTheRightsToPasswordsAreBoundOnlyInTheNamespaceOfThePools(t *testing.T) {
	const manual = "agent: {createPoolNamespace: false}"
	for name, c := range map[string]struct {
		installation
		want string
	}{
		"the defaults":           {installation{}, "metallb-system"},
		"another namespace":      {installation{values: "agent: {config: {pool-namespace: lb}}"}, "lb"},
		"a namespace is missing": {installation{values: manual}, ""},
		"a namespace exists": {installation{values: manual,
			cluster: []string{object("v1", "Namespace", "/metallb-system", "spec: {}")}}, "metallb-system"},
	} {
		var got string
		for _, object := range c.objects(t) {
			switch b := object.(type) {
			case *rbacv1.ClusterRoleBinding:
				if b.RoleRef.Name == "minato-pool-namespace" {
					got += "everywhere"
				}
			case *rbacv1.RoleBinding:
				if b.RoleRef.Name == "minato-pool-namespace" {
					got += b.Namespace
				}
			}
		}
		if got != c.want {
			t.Errorf("%s: bound in %q, want %q", name, got, c.want)
		}
	}
}

func TestOnlyAccountsThatServeGatewaysWriteServicesAndAPolicyLimitsThem(t *testing.T) {
	const agents = "agent: {components: [proxy, ingress]}\n"
	for name, c := range map[string]struct {
		installation
		want []string
	}{
		"the defaults":       {installation{}, []string{"minato-ingress"}},
		"agents serve too":   {installation{values: agents}, []string{"minato-agent", "minato-ingress"}},
		"Gateways left out":  {installation{values: agents + "ingress: {gatewayAPI: false}"}, nil},
		"Kubernetes is 1.29": {installation{values: agents, version: "v1.29.4-eks-1"}, nil},
		"only one class": {installation{values: "ingress: {classes: {minato: {gatewayAPI: false}, inner: {}}}"},
			[]string{"minato-ingress-inner"}},
	} {
		t.Run(name, func(t *testing.T) {
			all := c.objects(t)
			for _, template := range all.pods() {
				pod, account := template.Spec, template.Spec.ServiceAccountName
				serves := slices.Contains(c.want, account)
				if writes := slices.ContainsFunc(all.rules(t, "minato-system/"+account), func(r rbacv1.PolicyRule) bool {
					return slices.Contains(r.Resources, "services") && slices.Contains(r.Verbs, "create")
				}); writes != serves {
					t.Errorf("%s may create Services: %t", account, writes)
				}
				proxy := strings.HasPrefix(account, "minato-ingress") ||
					account == "minato-agent" && strings.HasPrefix(c.values, agents)
				if off := slices.Contains(pod.Containers[0].Args, "--gateway-api=false"); off != (proxy && !serves) {
					t.Errorf("%s has the arguments %q", account, pod.Containers[0].Args)
				}
				if serves {
					name := account + "-gateways"
					policy := get[*admissionv1.ValidatingAdmissionPolicy](t, all, "ValidatingAdmissionPolicy "+name)
					binding := get[*admissionv1.ValidatingAdmissionPolicyBinding](t, all,
						"ValidatingAdmissionPolicyBinding "+name)
					if match := policy.Spec.MatchConditions[0].Expression; binding.Spec.PolicyName != name ||
						!strings.HasSuffix(match, ":minato-system:"+account+"'") {
						t.Errorf("the policy %s is for %s", binding.Spec.PolicyName, match)
					}
				}
			}
		})
	}
}

func TestTheServiceOfTheAgentsSaysWhetherTheyForwardServices(t *testing.T) {
	for components, want := range map[string]bool{"[proxy]": true, "[loadbalancer]": false} {
		all := installation{values: "agent: {components: " + components + "}"}.objects(t)
		ports := get[*corev1.Service](t, all, "Service minato-system/minato-agent").Spec.Ports
		if slices.ContainsFunc(ports, func(p corev1.ServicePort) bool { return p.Name == "proxy" }) != want {
			t.Errorf("with %s, it has the ports %v", components, ports)
		}
	}
}

func TestDNSAndIngressAreOrdinaryPods(t *testing.T) {
	all := installation{values: "ingress: {classes: {inner: {replicas: 3, hostPorts: true}}}"}.objects(t)
	for name, want := range map[string]struct{ replicas, hostPort int32 }{"kube-system/minato-dns": {2, 0},
		"minato-system/minato-ingress": {2, 0}, "minato-system/minato-ingress-inner": {3, 80}} {
		d := get[*appsv1.Deployment](t, all, "Deployment "+name).Spec
		pod := d.Template.Spec
		if pod.HostNetwork || !*pod.SecurityContext.RunAsNonRoot || pod.Containers[0].SecurityContext.Capabilities.Add != nil {
			t.Errorf("%s has more rights than an ordinary pod: %+v", name, pod)
		}
		if port := pod.Containers[0].Ports[0].HostPort; *d.Replicas != want.replicas || port != want.hostPort {
			t.Errorf("%s has %d replicas and host port %d, want %v", name, *d.Replicas, port, want)
		}
		if all["PodDisruptionBudget "+name] == nil || all["ServiceAccount "+name] == nil {
			t.Errorf("%s lacks a disruption budget or an account", name)
		}
	}
}

func TestDNSReadsAllPodsOnlyOnRequest(t *testing.T) {
	for values, want := range map[string]bool{"": false, "dns: {watchPods: true}": true} {
		all := installation{values: values}.objects(t)
		watches := slices.ContainsFunc(all.rules(t, "kube-system/minato-dns"), func(r rbacv1.PolicyRule) bool {
			return namesPods(r) && slices.Contains(r.Verbs, "watch")
		})
		flagged := false
		for _, pod := range all.pods() {
			flagged = flagged || slices.Contains(pod.Spec.Containers[0].Args, "--dns-watch-pods")
		}
		if watches != want || flagged != want {
			t.Errorf("%q: the permission is %t, and the flag %t", values, watches, flagged)
		}
	}
}

// The node list decides who announces an IP, and which IPs a Service may not take.
func TestOnlyTheControllerWritesTheNodeList(t *testing.T) {
	names := []string{"minato-node-list"}
	for shard := range 8 {
		names = append(names, fmt.Sprint("minato-node-list-", shard))
	}

	for values, hasController := range map[string]bool{
		"":                                      true,
		"agent: {components: [proxy]}":          true,
		"controller: {enabled: false}":          false,
		"agent: {components: [proxy, ingress]}": false,
	} {
		all := installation{values: values}.objects(t)
		for _, name := range names {
			if exists := all["ConfigMap minato-system/"+name] != nil; exists != hasController {
				t.Errorf("with %q, ConfigMap %s exists: %t", values, name, exists)
			}
		}

		for _, account := range []string{"minato-system/minato-agent", "kube-system/minato-dns",
			"minato-system/minato-ingress", "minato-system/minato-controller"} {
			var writable, watchable []string
			for _, r := range all.rules(t, account) {
				if !slices.Contains(r.Resources, "configmaps") {
					continue
				}
				if slices.ContainsFunc(r.Verbs, func(v string) bool { return v != "get" && v != "list" && v != "watch" }) {
					writable = append(writable, fmt.Sprint(r.Verbs, r.ResourceNames))
				}
				if slices.Contains(r.Verbs, "list") && slices.Contains(r.Verbs, "watch") {
					watchable = append(watchable, fmt.Sprint(r.ResourceNames))
				}
			}

			var want []string
			if account == "minato-system/minato-controller" && hasController {
				want = []string{fmt.Sprint([]string{"patch"}, names)}
			}
			if !slices.Equal(writable, want) {
				t.Errorf("with %q, %s may write the ConfigMaps %v, want %v", values, account, writable, want)
			}
			if account == "minato-system/minato-agent" && slices.Contains(watchable, fmt.Sprint(names)) != hasController {
				t.Errorf("with %q, agents may watch the ConfigMaps %v", values, watchable)
			}
		}
	}
}

func TestEachControllerPodHasItsOwnIdentity(t *testing.T) {
	all := installation{}.objects(t)
	controller := get[*appsv1.Deployment](t, all, "Deployment minato-system/minato-controller").Spec.Template.Spec
	if !slices.ContainsFunc(controller.Containers[0].Env, func(e corev1.EnvVar) bool { return e.Name == "POD_NAME" }) {
		t.Error("two controllers on one node would have the same identity")
	}
}
