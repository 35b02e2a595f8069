package source

import (
	"fmt"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/model"
)

func TestTheDrainTimeoutWorksOrIsReported(t *testing.T) {
	for _, c := range []struct{ value, clusterIP, timeout, finding string }{
		{"0s", "10.96.0.1", "0s", ""},
		{"0", "10.96.0.1", "0s", ""},
		{" 1m30s\r\n", "10.96.0.1", "1m30s", ""},
		{"30", "10.96.0.1", "<nil>", `"30" is not a duration of zero or more; write a number with a unit`},
		{"-1s", "10.96.0.1", "<nil>", `"-1s" is not a duration`},
		{"", "10.96.0.1", "<nil>", `"" is not a duration`},
		{"0s", "None", "<nil>", "minato.io/drain-timeout is ignored: the Service has no ClusterIP"},
	} {
		o := &corev1.Service{Spec: corev1.ServiceSpec{ClusterIP: c.clusterIP}}
		o.Annotations = map[string]string{model.DrainAnnotation: c.value}
		s := ConvertService(o)
		found := strings.Join(s.Findings.Texts(), "\n")
		if fmt.Sprint(s.DrainTimeout) != c.timeout || !strings.Contains(found, c.finding) || c.finding == "" && found != "" {
			t.Errorf("%+v: got %v and %q", c, s.DrainTimeout, found)
		}
	}
}

func TestDirectServerReturnWorksOrIsReported(t *testing.T) {
	for finding, change := range map[string]func(*corev1.Service){
		"":                            func(*corev1.Service) {},
		`"yes" is not a boolean`:      func(o *corev1.Service) { o.Annotations[model.DSRAnnotation] = "yes" },
		"of type LoadBalancer":        func(o *corev1.Service) { o.Spec.Type = corev1.ServiceTypeNodePort },
		"is Cluster; set it to Local": func(o *corev1.Service) { o.Spec.ExternalTrafficPolicy = "Cluster" },
		"session affinity":            func(o *corev1.Service) { o.Spec.SessionAffinity = corev1.ServiceAffinityClientIP },
		"only TCP and UDP listeners": func(o *corev1.Service) {
			o.Spec.ExternalTrafficPolicy = "Cluster"
			o.OwnerReferences = []metav1.OwnerReference{{APIVersion: "gateway.networking.k8s.io/v1", Kind: "Gateway",
				UID: "1", Controller: new(true)}}
		},
		"up to 64 ports": func(o *corev1.Service) {
			for n := range int32(63) {
				o.Spec.Ports = append(o.Spec.Ports, corev1.ServicePort{Port: 1000 + n})
			}
		},
		"write minato.io/direct-server-return": func(o *corev1.Service) {
			o.Annotations = map[string]string{"minato.io/direct-server-retrun": "true"}
		},
		"only for TCP ports": func(o *corev1.Service) { o.Spec.Ports = o.Spec.Ports[:1] },
	} {
		o := &corev1.Service{Spec: corev1.ServiceSpec{ClusterIP: "10.96.0.1", Type: corev1.ServiceTypeLoadBalancer,
			ExternalTrafficPolicy: "Local", Ports: []corev1.ServicePort{{Port: 53, Protocol: "UDP"}, {Port: 53}}}}
		o.Annotations = map[string]string{model.DSRAnnotation: "True\r\n"}
		change(o)
		s := ConvertService(o)
		found := strings.Join(s.Findings.Texts(), "\n")
		if works := finding == ""; s.DSR != works || works != (found == "") || !strings.Contains(found, finding) {
			t.Errorf("%q: got %t and %q", finding, s.DSR, found)
		}
	}
}
