package statuswriter

import (
	"bytes"
	"context"
	"log/slog"
	"slices"
	"strings"
	"testing"

	"k8s.io/client-go/kubernetes/fake"
	"k8s.io/client-go/tools/record"

	"minato/internal/apply/status"
	"minato/internal/model"
	"minato/internal/source"
	"minato/test/kit/filesource"
)

func TestAMissingDefaultCertificateIsLoggedOncePerChange(t *testing.T) {
	b, board, log := source.NewBuilder(), new(status.Board), new(bytes.Buffer)
	name := model.ObjectName{Namespace: "infra", Name: "wildcard"}
	b.Update(func(b *source.Batch) { b.Restrictions.DefaultCertificate = name })
	if _, err := filesource.Load(b); err != nil {
		t.Fatal(err)
	}
	writer := NewIngressWriter(IngressConfig{API: API{Client: fake.NewClientset(), Source: b, Board: board,
		Log: slog.New(slog.NewTextHandler(log, nil)), Events: record.NewFakeRecorder(1)}})
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	ended := make(chan error, 1)
	go func() { ended <- writer.Run(ctx) }()
	for _, change := range []func(*source.Batch){
		func(*source.Batch) {},
		func(b *source.Batch) { b.Namespaces.Set(source.Namespace{Name: "shop"}) }, // is no reason to repeat it
		func(b *source.Batch) {
			b.NamedSecrets.Set(&source.SecretObject{Name: name, Problem: "its tls.key is empty"})
		},
	} {
		b.Update(change)
		if err := board.Wait(t.Context(), func(all []status.Entry) bool {
			return len(all) == 1 && all[0].AppliedRevision == b.Current().Revision
		}); err != nil {
			t.Fatal(err)
		}
	}
	cancel()
	if err := <-ended; err != nil {
		t.Error(err)
	}
	lines := slices.Collect(strings.Lines(log.String()))
	if len(lines) != 2 || !strings.Contains(lines[0], "infra/wildcard") || !strings.Contains(lines[0], "no such Secret") ||
		!strings.Contains(lines[1], "tls.key is empty") {
		t.Errorf("logged:\n%s", log)
	}
}
