package statuswriter

import (
	"context"
	"log/slog"
	"maps"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes/fake"
	"k8s.io/client-go/tools/record"

	"minato/internal/model"
	"minato/internal/source"
)

func TestAnEventIsOnTheConfigMapThatHasTheLine(t *testing.T) {
	w := DNSConfigWriter{
		Check: func(*model.DNSConfig) []model.DNSProblem {
			return []model.DNSProblem{{File: "a.server", Text: "one"}, {File: "Corefile", Text: "two"},
				{File: "NodeHosts", Text: "three"}}
		},
	}
	on := map[string]string{}
	for o, all := range w.findProblems(
		&model.DNSConfig{ConfigMaps: map[string]string{"a.server": "coredns-custom", "NodeHosts": "coredns"}}) {
		for _, p := range all {
			on[p.Text] += o.String()
		}
	}
	const main = "ConfigMap kube-system/coredns"
	if !maps.Equal(on, map[string]string{"one": main + "-custom", "two": main, "three": main}) {
		t.Errorf("Events are on %s", on)
	}
}

func TestWhatIsWrongWithACorefileIsToldOnItsConfigMap(t *testing.T) {
	object := &corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Namespace: "kube-system", Name: "coredns"}}
	b, recorder := source.NewBuilder(), record.NewFakeRecorder(10)
	w := DNSConfigWriter{
		API: API{Client: fake.NewClientset(object), Source: b, Log: slog.New(slog.DiscardHandler), Events: recorder},
		Check: func(c *model.DNSConfig) []model.DNSProblem {
			switch {
			case c == nil:
				return nil
			case c.Corefile == "broken":
				return []model.DNSProblem{{File: "Corefile", Text: "line 1: broken", Invalid: true}}
			}
			return []model.DNSProblem{{File: "Corefile", Text: "line 2: template is not supported"}}
		},
	}
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error)
	go func() { ended <- w.Run(ctx) }()
	become := func(text string) {
		object.Data = map[string]string{"Corefile": text}
		c, _ := source.ConvertDNSConfigMap(object)
		b.Update(func(b *source.Batch) {
			b.Services.Replace(nil)
			b.EndpointSlices.Replace(nil)
			b.Nodes.Replace(nil)
			b.Namespaces.Replace(nil)
			b.DNSConfigs.Replace([]*source.DNSConfigMap{c})
			b.CustomDNSConfigs.Replace(nil)
		})
	}
	want := func(text string) {
		t.Helper()
		select {
		case got := <-recorder.Events:
			if !strings.Contains(got, text) {
				t.Errorf("Event %q, want one with %q", got, text)
			}
		case <-time.After(time.Minute):
			t.Fatalf("no Event with %q came", text)
		}
	}
	become("broken")
	want("Warning InvalidCorefile line 1: broken. The earlier DNS settings stay in force")
	become("other")
	want("Warning NotSupported line 2: template is not supported")
	cancel()
	if err := <-ended; err != nil {
		t.Error(err)
	}
}
