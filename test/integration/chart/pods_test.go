package chart

import (
	"cmp"
	"fmt"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	autoscalingv2 "k8s.io/api/autoscaling/v2"
	corev1 "k8s.io/api/core/v1"
)

// pods returns the templates of all workloads.
func (all objects) pods() map[string]corev1.PodTemplateSpec {
	templates := map[string]corev1.PodTemplateSpec{}
	for key, object := range all {
		switch o := object.(type) {
		case *appsv1.Deployment:
			templates[key] = o.Spec.Template
		case *appsv1.DaemonSet:
			templates[key] = o.Spec.Template
		}
	}
	return templates
}

func TestEveryWorkloadTakesTheUsualValuesOfPods(t *testing.T) {
	const values = `{podLabels: {team: net}, podAnnotations: {note: "a: b"},
  env: [{name: GOGC, value: "50"}], priorityClassName: high, affinity: {podAntiAffinity: {}, nodeAffinity: {
    requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [
      {matchExpressions: [{key: a, operator: Exists}]}, {matchExpressions: [{key: b, operator: Exists}]}]}}}}`
	all := installation{values: "agent: &pods " + values + "\ndns: *pods\ningress: *pods\ncontroller: *pods"}.objects(t)
	for key, pod := range all.pods() {
		env := pod.Spec.Containers[0].Env
		if pod.Labels["team"] != "net" ||
			pod.Annotations["note"] != "a: b" ||
			env[len(env)-1].Value != "50" || pod.Spec.PriorityClassName != "high" || pod.Spec.Affinity.PodAntiAffinity == nil {
			t.Errorf("%s has %+v", key, pod)
		}
	}
	agents := all.pods()["DaemonSet minato-system/minato-agent"].Spec.Affinity.NodeAffinity
	for i, key := range []string{"a", "b"} {
		got := agents.RequiredDuringSchedulingIgnoredDuringExecution.NodeSelectorTerms[i].MatchExpressions
		if len(got) != 2 || got[0].Key != key || got[1].Key != "minato.io/agent" {
			t.Errorf("a move cannot keep the agent off the nodes that match %v", got)
		}
	}
}

func TestDNSPodsAreSpreadOverTheNodesThatCanHaveThem(t *testing.T) {
	const key = "Deployment kube-system/minato-dns"
	got := installation{}.objects(t).pods()[key].Spec.TopologySpreadConstraints[0]
	if got.WhenUnsatisfiable != corev1.DoNotSchedule || *got.NodeTaintsPolicy != corev1.NodeInclusionPolicyHonor {
		t.Errorf("the default is %+v", got)
	}
	own := installation{values: "dns: {topologySpreadConstraints: [{topologyKey: zone, maxSkew: 1}]}"}
	got = own.objects(t).pods()[key].Spec.TopologySpreadConstraints[0]
	if got.TopologyKey != "zone" || got.LabelSelector.MatchLabels["app.kubernetes.io/name"] != "minato-dns" {
		t.Errorf("the user's constraint is %+v", got)
	}
}

func TestAnAutoscalerOwnsTheReplicas(t *testing.T) {
	const values = "dns: {autoscaling: {enabled: true, maxReplicas: 4}, updateStrategy: {type: Recreate}}"
	all := installation{values: values}.objects(t)
	scaler := get[*autoscalingv2.HorizontalPodAutoscaler](t, all, "HorizontalPodAutoscaler kube-system/minato-dns").Spec
	pods := get[*appsv1.Deployment](t, all, "Deployment kube-system/minato-dns").Spec
	if pods.Replicas != nil || *scaler.MinReplicas != 2 || scaler.MaxReplicas != 4 || pods.Strategy.Type != "Recreate" {
		t.Errorf("replicas %v with %v, and the autoscaler %+v", pods.Replicas, pods.Strategy, scaler)
	}
}

func TestTurningAutoscalingOnKeepsThePods(t *testing.T) {
	const (
		name   = "name: minato-dns, namespace: kube-system"
		scaler = "{apiVersion: autoscaling/v2, kind: HorizontalPodAutoscaler, metadata: {" + name + "}}"
		kept   = `annotations: {minato.io/replicas-kept: "true"}, `
	)
	applied := func(field string) string {
		return `managedFields: [{manager: helm, operation: Apply, fieldsV1: {"f:spec": {"` + field + `": {}}}},
			{manager: kube-controller-manager, operation: Update, subresource: status}]`
	}
	for step, c := range map[string]struct {
		metadata       string
		isScaled       bool
		replicas, want int32 // 0: the manifest has no replicas
	}{
		"turning it on":                    {replicas: 5, want: 5},
		"turning it on with a single pod":  {replicas: 1, want: 2},
		"a later upgrade":                  {metadata: kept, isScaled: true, replicas: 7, want: 7},
		"it has always been on":            {isScaled: true, replicas: 7},
		"server-side, Helm owns the field": {metadata: kept + applied("f:replicas"), isScaled: true, replicas: 5, want: 5},
		"server-side, the autoscaler does": {metadata: kept + applied("f:template"), isScaled: true, replicas: 7},
	} {
		cluster := []string{fmt.Sprintf("{apiVersion: apps/v1, kind: Deployment, metadata: {%s, %s}, spec: {replicas: %d}}",
			name, c.metadata, c.replicas)}
		if c.isScaled {
			cluster = append(cluster, scaler)
		}

		all := installation{values: "dns: {autoscaling: {enabled: true}}", cluster: cluster}.objects(t)
		pods := get[*appsv1.Deployment](t, all, "Deployment kube-system/minato-dns")
		got, isMarked := *cmp.Or(pods.Spec.Replicas, new(int32)), pods.Annotations["minato.io/replicas-kept"] != ""
		if got != c.want || isMarked != (c.want > 0) {
			t.Errorf("%s: %d replicas, want %d; annotations %v", step, got, c.want, pods.Annotations)
		}
	}
}

func TestIngressOnEveryNodeWithFixedPorts(t *testing.T) {
	all := installation{values: "ingress: {kind: DaemonSet, service: {nodePorts: {http: 30080, https: 30443}}}"}.objects(t)
	const name = " minato-system/minato-ingress"
	if all["DaemonSet"+name] == nil || all["Deployment"+name] != nil || all["PodDisruptionBudget"+name] != nil {
		t.Error("the pods are not those of a DaemonSet alone")
	}
	if ports := get[*corev1.Service](t, all, "Service"+name).Spec.Ports; ports[0].NodePort != 30080 ||
		ports[1].NodePort != 30443 {
		t.Errorf("the ports are %v", ports)
	}
}

func TestValuesAsPeopleWriteThem(t *testing.T) {
	all := installation{values: `
image: {tag: 20261229}
agent: {config: null, updateStrategy: {type: RollingUpdate}}
dns: {config: null, replicas: null}
ingress:
  nodeSelector: {edge: "true"}
  updateStrategy: {rollingUpdate: {maxSurge: 2}}
  service: {type: null, nodePorts: {http: 30080}}
  classes: {inner: {nodeSelector: {}, updateStrategy: {type: Recreate}, service: {nodePorts: {}}}}
`}.objects(t)
	agents := get[*appsv1.DaemonSet](t, all, "DaemonSet minato-system/minato-agent").Spec
	if agents.UpdateStrategy.RollingUpdate.MaxSurge.IntVal != 1 ||
		agents.Template.Spec.Containers[0].Image != "localhost/minato-agent:20261229" {
		t.Errorf("the agents have %+v", agents)
	}
	if n := *get[*appsv1.Deployment](t, all, "Deployment kube-system/minato-dns").Spec.Replicas; n != 2 {
		t.Errorf("DNS has %d pods", n)
	}
	pods := get[*appsv1.Deployment](t, all, "Deployment minato-system/minato-ingress-inner").Spec
	front := get[*corev1.Service](t, all, "Service minato-system/minato-ingress-inner").Spec
	if pods.Strategy.RollingUpdate != nil || pods.Template.Spec.NodeSelector["edge"] != "" ||
		front.Ports[0].NodePort != 0 || front.Type != "LoadBalancer" {
		t.Errorf("the second class has %+v and %+v", pods, front)
	}
}

func TestProxiesGetTimeToFinishLongRequests(t *testing.T) {
	const ingress, agent = "Deployment minato-system/minato-ingress", "DaemonSet minato-system/minato-agent"
	for _, c := range []struct {
		values, workload string
		want             int64
	}{
		{"", ingress, 300},
		{"ingress: {terminationGracePeriodSeconds: null}", ingress, 300}, // as after --reuse-values
		{"ingress: {classes: {minato: {terminationGracePeriodSeconds: 3600}}}", ingress, 3600},
		{"agent: {components: [proxy, ingress]}", agent, 300},
	} {
		pod := installation{values: c.values}.objects(t).pods()[c.workload].Spec
		if got := pod.TerminationGracePeriodSeconds; got == nil || *got != c.want {
			t.Errorf("%s with %q: the grace period is not %d s", c.workload, c.values, c.want)
		}
		if stuck := pod.Containers[0].LivenessProbe.TerminationGracePeriodSeconds; stuck == nil || *stuck > 45 {
			t.Errorf("%s with %q: a stuck container is restarted late", c.workload, c.values)
		}
	}
}
