package agent

import (
	"net/netip"
	"os"
	"path/filepath"
	"testing"

	"minato/internal/model"
)

func TestAKeyThatIsTooShortIsRefused(t *testing.T) {
	a := newAgent(t, "172.30.0.11", netip.MustParseAddrPort("172.30.0.10:6443"))
	a.Components, a.HeartbeatKeyFile = AllComponents, filepath.Join(t.TempDir(), "key")
	if key, err := a.HeartbeatKey(); err != nil || a.startHeartbeats(model.Node{}, key) != a.snapshotBuilder {
		t.Errorf("without a key: %v", err)
	}
	if err := os.WriteFile(a.HeartbeatKeyFile, []byte("short"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := a.HeartbeatKey(); err == nil {
		t.Error("a short key is accepted")
	}
}
