package statuswriter_test

import (
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes/fake"

	"minato/internal/apply/status"
	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/statuswriter"
	"minato/test/kit/filesource"
)

func TestAnObjectThatIsSetAsideGetsAnEventFromEveryKindOfProcess(t *testing.T) {
	large := external("web-1", "192.0.2.1", 1)
	large.Spec.Ports, large.Spec.ExternalIPs = make([]corev1.ServicePort, 500), make([]string, 500)
	for _, forNode := range []bool{false, true} {
		w := startNotices(t, func(w *noticed) { w.forNode = forNode }, large.DeepCopy())
		w.wait("Service/web-1 Warning SetAside Service default/web-1 is set aside, because it has 251000 pairs")
	}
}

func TestAWriterTriesAgainAfterAPanic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, events := source.NewBuilder(), new(recorder)
		new(filesource.Objects).Populate(b)
		api := statuswriter.API{Client: fake.NewClientset(), Source: b, Board: new(status.Board), Events: events,
			Log: slog.New(slog.DiscardHandler)}
		panics := 1
		check := func(*model.DNSConfig) []model.DNSProblem {
			if panics--; panics >= 0 {
				panic("injected")
			}
			return nil
		}
		go statuswriter.DNSConfigWriter{API: api, Check: check}.Run(t.Context())
		c, _ := source.ConvertDNSConfigMap(&corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Namespace: "kube-system",
			Name: "coredns"},
			Data: map[string]string{"Corefile": ". {\n}\n"}})
		b.Update(func(b *source.Batch) { b.DNSConfigs.Set(c) })
		synctest.Sleep(time.Minute)
		if panics != -1 {
			t.Errorf("the Corefile was checked %d times, want once more after the panic", 1-panics)
		}
	})
}
