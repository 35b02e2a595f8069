//go:build linux

package nodes

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"minato/internal/sys/atomicfile"
)

// hostPortBackupFile returns the path of hostPortTables.backupFile.
func hostPortBackupFile(stateDir string) string { return filepath.Join(stateDir, "host-ports.json") }

func (m *hostPortTables) writeBackup() error {
	if m.backupFile == "" || !m.tablesExist {
		return nil
	}

	data, err := json.Marshal(m.knownElements)
	if err == nil {
		err = atomicfile.Write(m.backupFile, data)
	}
	if err != nil {
		return fmt.Errorf("save the host ports: %w", err)
	}
	return nil
}

// readBackup fills knownElements, so that repair restores the mappings of pods that still exist. If the tables exist,
// it does nothing, because they may be newer than the backup.
func (m *hostPortTables) readBackup() error {
	if m.backupFile == "" || m.tablesExist {
		return nil
	}

	data, err := os.ReadFile(m.backupFile)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err == nil {
		err = json.Unmarshal(data, &m.knownElements)
	}
	if err != nil {
		return fmt.Errorf("read the host ports from %s: %w", m.backupFile, err)
	}

	m.tablesExist = true
	return nil
}
