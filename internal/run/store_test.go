package run

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"minato/internal/apply/status"
	"minato/internal/cluster/apiserver/store"
	"minato/test/kit/apiservertest"
)

func TestAFullStoreIsAProblemUntilObjectsAreDeleted(t *testing.T) {
	s, err := store.Start(t.Context(), store.Config{Dir: t.TempDir(), Log: slog.New(slog.DiscardHandler), Quota: 1 << 20})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Stop()
	client := s.NewClient()
	defer client.Close()
	write := func(op clientv3.Op) {
		if _, err := client.Txn(t.Context()).Then(op).Commit(); err != nil {
			t.Fatal(err)
		}
	}
	var board status.Board
	go reportStoreQuota(t.Context(), &board, s.CheckQuota)

	write(clientv3.OpPut("large", strings.Repeat("x", 1200<<10)))
	apiservertest.Eventually(t, func(context.Context) string {
		f := board.Findings()
		if len(f) != 1 || !f[0].Broken || !strings.Contains(f[0].Text, "is full") || !strings.Contains(f[0].Text, "delete") {
			return fmt.Sprint("a full store has the findings ", f)
		}
		return ""
	})
	write(clientv3.OpDelete("large"))
	apiservertest.Eventually(t, func(context.Context) string {
		if f := board.Findings(); len(f) > 0 {
			return fmt.Sprint("an empty store has the findings ", f)
		}
		return ""
	})
}
