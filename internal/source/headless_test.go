package source_test

import (
	"testing"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	"pgregory.net/rapid"

	"minato/internal/model"
	"minato/internal/source"
)

// Upstream's controllers set the label service.kubernetes.io/headless on a slice when they write it for another reason,
// so it may say what the Service was long ago.
func TestAServiceIsWhatItSaysWhateverItWasBefore(t *testing.T) {
	kinds := map[string]corev1.ServiceSpec{
		"headless":     {ClusterIP: corev1.ClusterIPNone},
		"ClusterIP":    {ClusterIP: "10.96.0.20"},
		"NodePort":     {ClusterIP: "10.96.0.20", Type: corev1.ServiceTypeNodePort},
		"ExternalName": {Type: corev1.ServiceTypeExternalName, ExternalName: "example.com"},
	}
	service := func(kind string) *source.ServiceObject {
		s := newService("web", "", "")
		ports := s.Spec.Ports
		s.Spec = kinds[kind]
		s.Spec.Ports = ports
		return source.ConvertService(s)
	}
	rapid.Check(t, func(rt *rapid.T) {
		manager := rapid.SampledFrom([]string{model.SelectorController, model.MirroringController}).Draw(rt, "managed by")
		slices := func(labelled bool) *source.SliceObject {
			s := newSlice("web-1", "web", "10.244.1.1", "10.244.2.1")
			s.Labels[discoveryv1.LabelManagedBy] = manager
			if labelled {
				s.Labels[corev1.IsHeadlessService] = ""
			}
			return slice(t, s)
		}
		history := rapid.SliceOfN(rapid.SampledFrom([]string{"headless", "ClusterIP", "NodePort", "ExternalName"}), 1,
			5).Draw(rt, "history")
		b := complete()
		for _, kind := range history {
			labelled := rapid.Bool().Draw(rt, "labelled as headless")
			b.Update(func(u *source.Batch) { u.Services.Set(service(kind)) })
			b.Update(func(u *source.Batch) { u.EndpointSlices.Set(slices(labelled)) })
		}
		now := history[len(history)-1]
		fresh := complete(service(now))
		fresh.Update(func(u *source.Batch) { u.EndpointSlices.Set(slices(now == "headless")) })
		if got, want := text(b.Current()), text(fresh.Current()); got != want {
			rt.Fatalf("after %v:\n%s\na new Service of that kind:\n%s", history, got, want)
		}
	})
}
