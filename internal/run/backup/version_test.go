package backup

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"errors"
	"testing"

	"minato/internal/run/instance"
)

func TestBackupsOfEveryStateVersionOpen(t *testing.T) {
	cfg, err := instance.Config{}.Complete(3)
	if err != nil {
		t.Fatal(err)
	}

	for cfg.Version = 1; cfg.Version <= instance.StateVersion; cfg.Version++ {
		var file bytes.Buffer
		gz := gzip.NewWriter(&file)
		lines := json.NewEncoder(gz)
		err := errors.Join(lines.Encode(Header{FormatVersion: 1, Config: cfg}), lines.Encode(trailer{End: true}), gz.Close())
		if err != nil {
			t.Fatal(err)
		}

		if head, _, err := Read(&file); err != nil || len(head.Config.Nodes) != 3 {
			t.Errorf("version %d: the nodes are %v: %v", cfg.Version, head.Config.Nodes, err)
		}
	}
}

func TestABackupHasTheCurrentStateVersion(t *testing.T) {
	head, _, err := Read(bytes.NewReader(save(t, made(t, "one"))))
	if err != nil || head.Config.Version != instance.StateVersion {
		t.Errorf("the version is %d: %v", head.Config.Version, err)
	}
}
