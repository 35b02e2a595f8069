//go:build linux

package nodes

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
)

// journal is a file that records an instance's changes to the host before they are made, so that Delete can undo them
// even after a crash. Most links, routes, tables and rules need no record, because their name, alias or comment
// identifies them as ours.
//
// A reboot undoes all recorded changes, so a journal from before the last boot is ignored.
type journal struct {
	BootID  string         `json:"boot"`
	Netns   []string       `json:"netns"`   // paths of namespaces
	Sysctls []sysctlChange `json:"sysctls"` // in the order in which to restore them
	// GuestLinks names the bridges, bridge ports and tunnels that existed before minato turned forwarding on.
	GuestLinks []string `json:"guestLinks,omitempty"`
	// DataPath and Conntrack are set only if the host itself is the node.
	DataPath  DataPath       `json:"dataPath,omitzero"`
	Conntrack []sysctlChange `json:"conntrack,omitempty"`

	path string
}

// sysctlChange is a kernel parameter of the host, with its old value and the one that we set.
type sysctlChange struct {
	Name   string `json:"name"`
	Before string `json:"before"`
	// the value that minato set; empty if the kernel changes it as a side effect
	AppliedValue string `json:"ours,omitempty"`
}

func openJournal(stateDir string) (*journal, error) {
	boot, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return nil, fmt.Errorf("read boot id: %w", err)
	}

	now := strings.TrimSpace(string(boot))
	j := &journal{path: filepath.Join(stateDir, "network.json")}
	b, err := os.ReadFile(j.path)
	if err == nil {
		err = json.Unmarshal(b, j)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("read network journal %s: %w", j.path, err)
	}
	// A reboot has undone everything in an older journal, so start with an empty one.
	if j.BootID != now {
		j = &journal{BootID: now, path: j.path}
	}
	return j, nil
}

// record calls change, which modifies j, and writes the journal to disk if its content has changed.
func (j *journal) record(change func()) error {
	before, err := json.MarshalIndent(j, "", "\t")
	if err != nil {
		return fmt.Errorf("write network journal: %w", err)
	}

	change()
	after, err := json.MarshalIndent(j, "", "\t")
	if err == nil && !bytes.Equal(before, after) {
		err = j.write(after)
	}
	if err != nil {
		return fmt.Errorf("write network journal: %w", err)
	}
	return nil
}

// write replaces the file atomically: a crash leaves either the old one or the new one.
func (j *journal) write(b []byte) error {
	f, err := os.Create(j.tempPath())
	if err != nil {
		return err
	}
	_, err = f.Write(append(b, '\n'))
	if err = errors.Join(err, f.Sync(), f.Close()); err != nil {
		return err
	}
	return os.Rename(j.tempPath(), j.path)
}

// tempPath returns the path of the temporary file that write renames to the journal.
func (j *journal) tempPath() string { return j.path + ".next" }

// remove deletes the journal and the backup of the host ports once nothing is left to undo, and any temporary file that
// a crash has left.
func (j *journal) remove() error {
	for _, path := range []string{hostPortBackupFile(filepath.Dir(j.path)), j.tempPath(), j.path} {
		if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("remove network journal: %w", err)
		}
	}
	return nil
}
