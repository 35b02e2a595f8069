package statuswriter

import (
	"bytes"
	"context"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"k8s.io/apimachinery/pkg/util/intstr"

	"minato/internal/model"
	"minato/internal/source"
)

func TestAgentsServeAFurtherClassOnlyBehindAServiceWithItsOwnTargets(t *testing.T) {
	for name, c := range map[string]struct {
		http, https int
		status      string
	}{
		"reserved targets":       {23810, 23811, "172.30.0.201"},
		"those of the first one": {10080, 10443, ""},
		"one target for both":    {23810, 23810, ""},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				shared, sharedSlice := frontOfManifests()
				balancedAt("172.30.0.200", "")(shared)
				own, ownSlice := frontOfManifests()
				balancedAt("172.30.0.201", "")(own)
				own.Name, own.Spec.ClusterIP, ownSlice.Name = "minato-ingress-inner", "10.96.0.10", "inner"
				ownSlice.Labels["kubernetes.io/service-name"] = own.Name
				own.Spec.Ports[0].TargetPort, own.Spec.Ports[1].TargetPort = intstr.FromInt(c.http), intstr.FromInt(c.https)
				policy := model.IngressPolicy{TakeOverClass: "nginx,inner", TakeOverConfigMap: "none"}
				w := startWriter(t, source.AdminRestrictions{IngressPolicy: policy}, func(api API) func(context.Context) error {
					return NewIngressWriter(IngressConfig{API: api}).Run
				}, shared, sharedSlice, own, ownSlice, newAPIIngress("site", "nginx"), newAPIIngress("wiki", "inner"))
				w.expectStatus(map[string]string{"site": "172.30.0.200", "wiki": c.status})
				if told := w.eventsWith("it needs a Service kube-system/minato-ingress-inner") > 0; told != (c.status == "") {
					t.Errorf("an Event asks for the Service: %t", told)
				}
			})
		})
	}
}

func TestProblemsOfAClassAreLoggedOnceAndPodsServeAllTheirClasses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		svc, slice := frontOfManifests()
		balancedAt("172.30.0.200", "")(svc)
		policy := model.IngressPolicy{TakeOverClass: "nginx,inner", TakeOverConfigMap: "none",
			TakeOverDefaults: "inner:no-such-key=1\ninner:large-client-header-buffers=4 16k\nnginx:large-client-header-buffers=4 8k",
			TakeOverFlags:    "inner:--publish-status-address=lb.example.com"}
		var log bytes.Buffer
		w := startWriter(t, source.AdminRestrictions{IngressClass: "nginx", IngressPolicy: policy},
			func(api API) func(context.Context) error {
				api.Log = slog.New(slog.NewTextHandler(&log, nil))
				return NewIngressWriter(IngressConfig{API: api, Pods: &IngressPods{Service: ProxyService}}).Run
			}, svc, slice, newAPIIngress("site", "nginx"), newAPIIngress("wiki", "inner"))
		w.patchIngress("wiki", `{"metadata": {"annotations": {"a": "b"}}}`)
		synctest.Sleep(time.Minute)
		w.expectStatus(map[string]string{"site": "172.30.0.200", "wiki": "lb.example.com"})
		for _, text := range []string{"no-such-key", "large-client-header-buffers", "--ingress-class inner --take-over-class inner"} {
			if n := strings.Count(log.String(), text); n != 1 {
				t.Errorf("%q is logged %d times:\n%s", text, n, &log)
			}
		}
		if n := w.eventsWith("no-such-key"); n > 0 {
			t.Errorf("%d Events name the key", n)
		}
	})
}
