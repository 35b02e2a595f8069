package manifest_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
)

// test/integration/manifests compares defaults, pods and EndpointSlices with those of upstream's API server and controllers.

func object(apiVersion, kind, metadata, rest string) string {
	return fmt.Sprintf("apiVersion: %s\nkind: %s\nmetadata: {name: %s}\n%s", apiVersion, kind, metadata, rest)
}

func template(labels string) string {
	return "template: {metadata: {labels: {" + labels + "}}, spec: {containers: [{ports: [{containerPort: 80}]}]}}"
}

func workloadSpec(labels, more string) string {
	return "spec: {selector: {matchLabels: {" + labels + "}}, " + template(labels) + ", " + more + "}"
}

func deployment(name, labels string) string {
	return object("apps/v1", "Deployment", name, workloadSpec(labels, ""))
}

func selecting(metadata, selector string, port int) string {
	return object("v1", "Service", metadata, fmt.Sprintf("spec: {selector: {%s}, ports: [{port: %d}]}", selector, port))
}

func TestTemplatesBecomePods(t *testing.T) {
	s := read(t,
		deployment("web", "app: web"),
		object("apps/v1", "ReplicaSet", "web-old, ownerReferences: [{kind: Deployment, name: web, controller: true}]",
			workloadSpec("app: web", "")),
		object("apps/v1", "DaemonSet", "web", workloadSpec("app: agent", "")),
		object("apps/v1", "StatefulSet", "db", workloadSpec("app: db", "replicas: 0")),
		object("batch/v1", "CronJob", "backup", "spec: {jobTemplate: {spec: {"+template("")+"}}}"),
		object("argoproj.io/v1alpha1", "Rollout", "cart", workloadSpec("app: cart", "")),
		object("serving.knative.dev/v1", "Service", "fn", "spec: {"+template("")+"}"),
		object("apps/v1", "FutureSet", "x", ""), object("v1", "Secret", "x", ""),
		object("v1", "Pod", "check, annotations: {helm.sh/hook: test}", "spec: {containers: [{}]}"),
	)
	var got []string
	for _, o := range s.Objects {
		if p, ok := o.(*corev1.Pod); ok && p.Namespace == "default" {
			got = append(got, fmt.Sprint(p.Name, " of ", p.OwnerReferences[0].Kind, " ", p.OwnerReferences[0].Name))
		}
	}
	want := []string{"web-pod of Deployment web", "web-pod2 of DaemonSet web", "db-0 of StatefulSet db",
		"backup-pod of CronJob backup", "cart-pod of Rollout cart"}
	if !slices.Equal(got, want) || len(s.Problems) > 0 {
		t.Errorf("the pods are %q with the problems %q, want %q", got, s.Problems, want)
	}
	if !s.IsScaledToZero("default", "db-0") || s.IsScaledToZero("default", "web-pod") {
		t.Error("only db has 0 replicas")
	}
	if want := []string{"FutureSet.apps", "Service.serving.knative.dev"}; !slices.Equal(s.UnknownKinds, want) {
		t.Errorf("the unknown kinds are %q, want %q", s.UnknownKinds, want)
	}
}

func TestAStatefulSetHasAtMost100Pods(t *testing.T) {
	s := read(t, object("apps/v1", "StatefulSet", "db", workloadSpec("app: db", "replicas: 2000000000")))
	if s.FormatPosition("Pod", "default", "db-99", "") == "" || s.FormatPosition("Pod", "default", "db-100", "") != "" {
		t.Error("the pods must be db-0 to db-99")
	}
}

func TestMadeUpAddressesAvoidThoseOfTheManifests(t *testing.T) {
	s := read(t, object("v1", "Service", "a", "spec: {type: LoadBalancer, ports: [{port: 1}]}"),
		object("v1", "Service", "b", "spec: {type: LoadBalancer, clusterIP: 10.96.0.2, loadBalancerIP: 198.18.0.2, "+
			"ports: [{port: 1, nodePort: 30000}]}"))
	var got []string
	for _, o := range s.Objects {
		if svc, ok := o.(*corev1.Service); ok && svc.Spec.Type == corev1.ServiceTypeLoadBalancer {
			got = append(got, fmt.Sprintln(svc.Spec.ClusterIP, svc.Status.LoadBalancer.Ingress[0].IP,
				svc.Spec.Ports[0].NodePort))
		}
	}
	if want := []string{"10.96.0.3 198.18.0.3 30001\n", "10.96.0.2 198.18.0.2 30000\n"}; !slices.Equal(got, want) {
		t.Errorf("the addresses are %q, want %q", got, want)
	}
}

func allowed(verb, resource string) string {
	const rbac = "rbac.authorization.k8s.io/v1"
	return object(rbac, "Role", "r", "rules: [{apiGroups: [''], resources: ["+resource+"], verbs: ["+verb+"]}]") +
		"\n---\n" + object(rbac, "RoleBinding", "r",
		"roleRef: {kind: Role, name: r}\nsubjects: [{kind: ServiceAccount, name: default}]")
}

func TestBackendsThatTheFilesDoNotMake(t *testing.T) {
	web := deployment("web", "app: web, release: one")
	queue := object("queues.example.org/v1", "Broker", "mail", "")
	monitor := object("monitoring.coreos.com/v1", "ServiceMonitor", "web", "")
	const operator = "an operator may make its pods for Broker default/mail"
	for _, c := range []struct {
		name, selector string
		port           int
		others         []string
		want           string // "" for a mistake, or if nothing is missing
	}{
		{"the pods are there", "app: web", 80, []string{web, queue}, ""},
		{"only the Service", "app: web", 80, nil, "the files have no pods in namespace default"},
		{"no pod is similar", "tier: db", 5432, []string{web}, ""},
		{"the pods are in another namespace", "app: web", 80, []string{deployment("web, namespace: b", "app: web")}, ""},
		{"a custom resource", "tier: db", 5432, []string{web, queue}, operator},
		{"a custom resource that makes no pods", "tier: db", 5432, []string{web, monitor}, ""},
		{"a misspelled value", "app: wbe", 5432, []string{web, queue}, ""},
		{"a misspelled key", "App: web", 5432, []string{web, queue}, ""},
		{"one wrong label of two", "app: frontend, release: one", 5432, []string{web, queue}, ""},
		{"a wrong label with the right port", "app: frontend", 80, []string{web, queue}, ""},
		{"the name of the resource", "app: mail, release: one", 25, []string{web, queue}, operator},
		{"its name, but the port of pods without a Service", "app: mail, release: one", 80, []string{web, queue}, ""},
		{"its name, and the port of pods with a Service", "app: mail, release: one", 80,
			[]string{web, selecting("web", "app: web", 80), queue}, operator},
		{"the kind of the resource", "app: broker, release: one", 25, []string{web, queue}, operator},
		{"the group of the resource", "example.org/role: a, release: one", 25, []string{web, queue}, operator},
		{"the resource with the most labels", "app: mail, suite: post", 25,
			[]string{object("queues.example.org/v1", "Archive", "post", ""),
				object("queues.example.org/v1", "Broker", "mail, labels: {suite: post}", "")}, operator},
		{"a label of the leader", "app: web, leader: 'true'", 80, []string{web, allowed("patch", "pods")},
			"Deployment default/web may change the labels of pods, and may add leader while it runs"},
		{"a label that nobody may add", "app: web, leader: 'true'", 80, []string{web, allowed("get", "pods")}, ""},
		{"a label that no program changes", "app: web, release: other", 80, []string{web, allowed("patch", "pods")}, ""},
		{"a label that is no state", "app: web, tier: back", 80, []string{web, allowed("patch", "pods")}, ""},
		{"a workload with an error", "app: db", 80, []string{web, deployment("db", "")},
			"Deployment default/db has an error, and may make its pods"},
		{"an operator", "tier: db", 5432, []string{web, allowed("create", "pods")},
			"Deployment default/web has the right to make its pods"},
		{"no selector", "", 80, []string{web}, ""},
		{"endpoints of a program", "", 80, []string{web, allowed("'*'", "endpoints")},
			"Deployment default/web has the right to make its endpoints"},
	} {
		s := read(t, append(c.others, selecting("x", c.selector, c.port))...)
		if got := s.Unrendered.ExplainMissingPods("default", "x").Text; got != c.want ||
			len(s.Problems) > 0 != strings.Contains(got, "has an error") {
			t.Errorf("%s: %q with the problems %q, want %q", c.name, got, s.Problems, c.want)
		}
	}
	s := read(t, deployment("web, namespace: kube-system", "app: web"),
		selecting("etcd, namespace: kube-system", "component: etcd", 2381),
		selecting("dns, namespace: kube-system", "k8s-app: kube-dns", 10054))
	for _, name := range []string{"etcd", "dns"} {
		if got := s.Unrendered.ExplainMissingPods("kube-system", name).Text; !strings.Contains(got, "the cluster") {
			t.Errorf("the pods of %s belong to the cluster, but the reason is %q", name, got)
		}
	}
}

func TestServicesThatTheFilesDoNotHave(t *testing.T) {
	web, queue := selecting("web", "app: web", 80), object("queues.example.org/v1", "Broker", "mail", "")
	for _, c := range []struct {
		name      string
		documents []string
		want      string
	}{
		{"web", []string{deployment("web", "app: web")}, "the files have no Services in namespace default"},
		{"web", []string{selecting("web, namespace: b", "app: web", 80)}, ""},
		{"cart", []string{web}, ""},
		{"wbe", []string{web, queue}, ""},
		{"mail-client", []string{web, queue}, "an operator may make it for Broker default/mail"},
	} {
		if got := read(t, c.documents...).Unrendered.ExplainMissingService("default", c.name).Text; got != c.want {
			t.Errorf("%s beside %q: %q, want %q", c.name, c.documents, got, c.want)
		}
	}
}

func TestAPortThatIsNotDeclaredMayBeInTheSettings(t *testing.T) {
	const named = "Pod default/p does not declare port 9090, but its settings name it"
	config := object("v1", "ConfigMap", "c", `data: {a.yaml: "metrics:\n  port: 9090"}`)
	for container, want := range map[string]string{
		"args: [--metrics-port, '9090']":             named,
		"command: [run, '--addr=:9090']":             named,
		"env: [{name: BIND, value: '0.0.0.0:9090'}]": named,
		"env: [{name: METRIC_PORT, value: '9090'}]":  named,
		"args: ['--addr=$(POD_IP):9090']":            named,
		"args: ['${METRICS_PORT:=9090}']":            named,
		"envFrom: [{configMapRef: {name: c}}]":       named,
		"envFrom: [{configMapRef: {name: other}}]":   "",
		"args: ['--addr=127.0.0.1:9090']":            "",
		"args: ['--server=http://other:9090']":       "",
		"args: [--port=90901, --timeout=9090]":       "",
	} {
		s := read(t, config, selecting("x", "app: a", 9090), object("v1", "Pod", "p, labels: {app: a}",
			"spec: {containers: [{ports: [{containerPort: 80}], "+container+"}]}"))
		if got := s.UnknownPortReason("default", "x", 0); got != want || len(s.Problems) > 0 {
			t.Errorf("%s: %q with the problems %q, want %q", container, got, s.Problems, want)
		}
	}
}

func TestAFurtherPortThatTheSameImageDeclaresElsewhereIsNoMistake(t *testing.T) {
	pod := func(name, image string, port int) string {
		return object("v1", "Pod", name+", labels: {app: "+name+"}",
			fmt.Sprintf("spec: {containers: [{image: %s, ports: [{containerPort: %d}]}]}", image, port))
	}
	for _, c := range []struct {
		image, ports string
		mistake      bool
	}{
		{"one", "{name: a, port: 90}, {name: b, port: 80}", false},
		{"two", "{name: a, port: 90}, {name: b, port: 80}", true},
		{"one", "{port: 90}", true},
	} {
		s := read(t, pod("a", "one", 80), pod("b", c.image, 90),
			object("v1", "Service", "x", "spec: {selector: {app: a}, ports: ["+c.ports+"]}"))
		if why := s.UnknownPortReason("default", "x", 0); (why == "") != c.mistake {
			t.Errorf("%+v: %q", c, why)
		}
	}
}
