package chart

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"

	admissionv1 "k8s.io/api/admissionregistration/v1"
	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"
)

// takenOver has values as `minato migrate ingress` prints them.
const takenOver = `
ingress:
  classes:
    minato: null
    nginx:
      createClass: false
      tcpPorts: [22, 53]
      udpPorts: [53]
      hostPorts: true
      service: {type: LoadBalancer, externalTrafficPolicy: Cluster, loadBalancerSourceRanges: [192.0.2.0/24]}
      config:
        take-over-class: nginx
        take-over-flag: [--enable-ssl-passthrough, "--time-buckets=1,2"]
`

func TestAClassThatIsTakenOverGetsItsPortsAndSettings(t *testing.T) {
	all := installation{values: takenOver}.objects(t)
	s := get[*corev1.Service](t, all, "Service minato-system/minato-ingress-nginx").Spec
	var ports []string
	for _, p := range s.Ports[2:] {
		ports = append(ports, fmt.Sprint(p.Port, "/", p.Protocol))
	}
	if got := fmt.Sprint(ports, s.ExternalTrafficPolicy, s.LoadBalancerSourceRanges); got !=
		"[22/TCP 53/TCP 53/UDP]Cluster[192.0.2.0/24]" {
		t.Errorf("the Service has %s", got)
	}
	ports = nil
	pod := get[*appsv1.Deployment](t, all, "Deployment minato-system/minato-ingress-nginx").Spec.Template.Spec
	for _, p := range pod.Containers[0].Ports[3:] {
		ports = append(ports, fmt.Sprint(p.HostPort, ":", p.ContainerPort, "/", p.Protocol))
	}
	if got := fmt.Sprint(ports); got != "[22:22/TCP 53:53/TCP 53:53/UDP]" {
		t.Errorf("the pods have the ports %s", got)
	}
	var config struct {
		Flags []string `json:"take-over-flag"`
	}
	text := get[*corev1.ConfigMap](t, all, "ConfigMap minato-system/minato-ingress-nginx").Data["agent.yaml"]
	if err := yaml.Unmarshal([]byte(text), &config); err != nil ||
		!slices.Equal(config.Flags, []string{"--enable-ssl-passthrough", "--time-buckets=1,2"}) {
		t.Errorf("the pods have the settings %s (%v)", text, err)
	}
}

func TestTheClassMinatoCanBeLeftOut(t *testing.T) {
	for key := range (installation{values: takenOver}).objects(t) {
		if strings.HasSuffix(key, "/minato-ingress") || strings.HasPrefix(key, "IngressClass") {
			t.Errorf("the chart makes %s", key)
		}
	}
}

func TestAClassThatIsTakenOverIsNeverCreated(t *testing.T) {
	for classes, want := range map[string]bool{"nginx": false, "[a, nginx]": false, "'a, nginx'": false, "nginx-2": true} {
		all := installation{values: "ingress: {classes: {nginx: {config: {take-over-class: " + classes + "}}}}"}.objects(t)
		if got := all["IngressClass nginx"] != nil; got != want {
			t.Errorf("with %s, it is created: %t", classes, got)
		}
	}
}

func TestTheObjectsOfAMovedAddressCannotBeDeleted(t *testing.T) {
	const key = "ValidatingAdmissionPolicy minato-ingress-nginx-in-use"
	policy := get[*admissionv1.ValidatingAdmissionPolicy](t, installation{values: takenOver}.objects(t), key)
	if got := policy.Spec.MatchConstraints.ObjectSelector.MatchExpressions[0].Key; got != "used-by.minato.io/nginx" {
		t.Errorf("the policy is for the label %s", got)
	}
	if (installation{values: takenOver, version: "v1.29.0"}).objects(t)[key] != nil {
		t.Error("Kubernetes 1.29 gets a policy")
	}
}

func TestOnlyIngressPodsHaveRoomForRequestBodies(t *testing.T) {
	all := installation{}.objects(t)
	for name, want := range map[string]bool{"minato-system/minato-ingress": true, "kube-system/minato-dns": false} {
		pod := get[*appsv1.Deployment](t, all, "Deployment "+name).Spec.Template.Spec
		mount := slices.ContainsFunc(pod.Containers[0].VolumeMounts, func(m corev1.VolumeMount) bool {
			return reflect.DeepEqual(m, corev1.VolumeMount{Name: "bodies", MountPath: "/tmp"})
		})
		volume := slices.ContainsFunc(pod.Volumes, func(v corev1.Volume) bool {
			return v.Name == "bodies" && v.EmptyDir.SizeLimit.String() == "2Gi"
		})
		if mount != want || volume != want {
			t.Errorf("%s has the volume: %t, at /tmp: %t", name, volume, mount)
		}
	}
}

func TestHTTP3OpensAUDPPortBesideHTTPS(t *testing.T) {
	all := installation{values: "ingress: {http3: true, hostPorts: true}"}.objects(t)
	p := get[*corev1.Service](t, all, "Service minato-system/minato-ingress").Spec.Ports[2]
	pod := get[*appsv1.Deployment](t, all, "Deployment minato-system/minato-ingress").Spec.Template.Spec
	c := pod.Containers[0].Ports[3]
	if got := fmt.Sprintln(p.Protocol, p.Port, &p.TargetPort, c.Protocol, c.HostPort, c.ContainerPort); got !=
		"UDP 443 10443 UDP 443 10443\n" {
		t.Errorf("the Service and the pods have %s", got)
	}
}

func TestMistakesInAClassAreRefused(t *testing.T) {
	for class, want := range map[string]string{
		"tcpPorts: [443]":                      "/tcpPorts/0",
		"udpPorts: [65536]":                    "/udpPorts/0",
		"config: {take-over-flag: [{a: b}]}":   "/take-over-flag/0",
		"service: {externalTrafficPolicy: no}": "/externalTrafficPolicy",
		"service: {type: NodePort, loadBalancerSourceRanges: [192.0.2.0/24]}": "do not protect a Service of type NodePort",
	} {
		_, err := installation{values: "ingress: {classes: {nginx: {" + class + "}}}"}.files(t)
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want an error with %q", class, err, want)
		}
	}
}

func TestAClassWithAMovedAddressCannotBeRemoved(t *testing.T) {
	cluster := []string{object("apps/v1", "Deployment", "minato-system/minato-ingress-nginx", "spec: {}"),
		"{apiVersion: v1, kind: Namespace, metadata: {name: edge, labels: {used-by.minato.io/nginx: 'true', a: b}}}"}
	for values, refused := range map[string]bool{takenOver: false, "": true,
		"ingress: {enabled: false, classes: {nginx: {}}}": true} {
		_, err := installation{values: values, cluster: cluster}.files(t)
		if refused != (err != nil) || refused && !strings.Contains(err.Error(), "--revert ingress") {
			t.Errorf("with %q: %v", values, err)
		}
	}
}
