// Package lastgood keeps the last good DNS table of one node on disk, together with the Corefile in force. So after a
// crash, the next process can answer before the API is up. Pods keep running after a crash, and the kernel keeps
// translating their connections; with this package their names keep working too.
//
// The file is a journal: changes are appended to a complete copy of the table. When the changes have become larger than
// this copy, a new file replaces the old one by rename. Run first waits until some changes have come together, and
// spends at most a hundredth of the time on writing. The file is not synced: it must survive the process, but not a
// crash of the machine, which also ends all pods and rules. Checksums detect incomplete and damaged data; this data and
// everything after it is ignored.
//
// It does not decide how queries are answered (dns.Table does), or when a table may be restored (package run does).
package lastgood

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"time"

	"minato/internal/dns"
	"minato/internal/model"
	"minato/internal/sys/wake"
)

// Config configures a Keeper. All fields except the times are required.
type Config struct {
	File     string // the folder must exist; empty: nothing is kept
	Table    *dns.Table
	Corefile interface {
		ActiveConfig() *model.DNSConfig
		Restore(*model.DNSConfig)
	}
	Log *slog.Logger

	WriteDelay       time.Duration // how long changes are collected before a write; default: 50 ms
	MinWriteInterval time.Duration // shortest pause after a write, at least 100 times its duration; default: 1 s
}

// Store is an apply.Publisher that must come after the table and the Corefile. Create it with New.
type Store struct {
	cfg     Config
	changed wake.Signal

	journal         journal // only Run uses this field and those below
	written         content // content of the file; empty: the file must be rewritten
	lastLoggedError string  // the last error that was logged
}

// content is the state of a process that is written to the file.
type content struct {
	table  *dns.State
	config *model.DNSConfig
}

// New returns a Keeper.
func New(cfg Config) *Store {
	cfg.WriteDelay = cmp.Or(cfg.WriteDelay, 50*time.Millisecond)
	cfg.MinWriteInterval = cmp.Or(cfg.MinWriteInterval, time.Second)
	return &Store{cfg: cfg, changed: wake.New(), journal: journal{path: cfg.File, minRewriteBytes: 256 << 10}}
}

// Name returns the component's name in reports.
func (*Store) Name() string { return "dns on disk" }

// Withdraw does nothing. Run removes deleted names from the file soon after the next Publish.
func (*Store) Withdraw(context.Context, *model.Snapshot) error { return nil }

// Publish tells Run to write the file soon.
func (s *Store) Publish(context.Context, *model.Snapshot, func(model.ServiceName) bool) error {
	s.changed.Notify()
	return nil
}

// Run writes the file after changes until ctx ends, and then a last time if something has changed. It returns nil.
func (s *Store) Run(ctx context.Context) error {
	defer s.journal.close()

	const share = 100
	var next time.Time // earliest time of the next write
	for {
		select {
		case <-ctx.Done():
			s.writeChanges()
			return nil
		case <-s.changed:
		}
		if wake.Sleep(ctx, max(s.cfg.WriteDelay, time.Until(next))) != nil {
			continue
		}
		began := time.Now()
		if s.writeChanges() {
			next = time.Now().Add(max(s.cfg.MinWriteInterval, share*time.Since(began)))
		}
	}
}

// writeChanges updates the file and reports whether there was something to write. After an error, the next change rewrites the
// whole file. An error that repeats is logged only once.
func (s *Store) writeChanges() bool {
	current := content{s.cfg.Table.State(), s.cfg.Corefile.ActiveConfig()}
	if current.table == nil || s.cfg.File == "" {
		return false
	}

	frame := current.encodeChangesSince(s.written)
	if len(frame) == 0 {
		s.written = current // otherwise the same comparison would be repeated every time
		return false
	}
	if s.written.table != nil && !s.journal.canAppend(frame) {
		s.written = content{}
		frame = current.encodeChangesSince(s.written)
	}

	put := s.journal.appendFrame
	if s.written.table == nil {
		put = s.journal.rewriteFile
	}

	if err := put(frame); err != nil {
		if err.Error() != s.lastLoggedError {
			s.cfg.Log.Warn("dns: the last good names are not kept on disk: after a crash names are unknown until the API is up",
				"error", err)
		}
		s.lastLoggedError = err.Error()
		s.written = content{}
		return true
	}

	s.lastLoggedError = ""
	s.written = current
	return true
}

// encodeChangesSince returns a frame with the changes since old, or nil if there are none.
func (c content) encodeChangesSince(old content) []byte {
	frame := c.table.AppendChanges(make([]byte, frameHeaderLen), old.table)
	tableLen := len(frame) - frameHeaderLen
	if old.table == nil || !c.config.Equal(old.config) {
		configJSON, err := json.Marshal(c.config)
		if err != nil {
			panic(err) // cannot happen: the configuration consists of strings and a map
		}
		frame = append(frame, configJSON...)
	}

	if len(frame) == frameHeaderLen {
		return nil
	}

	writeFrameHeader(frame, tableLen)
	return frame
}

// Restore loads the file into the table and the Corefile, which must still be empty. It reports whether a table was
// restored. A missing file is normal; an unusable file is logged and ignored.
func (s *Store) Restore() bool {
	info, err := os.Stat(s.cfg.File)
	if errors.Is(err, fs.ErrNotExist) {
		return false
	}

	damagedBytes := 0
	if err == nil {
		damagedBytes, err = s.restoreFromFile()
	}

	if err != nil {
		s.cfg.Log.Warn("dns: the last good names are not served: names are unknown until the API is up", "file", s.cfg.File,
			"error", err)
		return false
	}

	s.cfg.Log.Info("dns: serving the names of the last run until the API is up", "file", s.cfg.File, "written",
		info.ModTime())
	if damagedBytes > 0 {
		s.cfg.Log.Warn("dns: the end of the last good names is damaged: what changed last is unknown until the API is up",
			"file", s.cfg.File, "bytes", damagedBytes)
	}
	return true
}

// RestoreCorefile loads only the Corefile, for a process that has no use for the last names. It stays in force if the
// one in the API is invalid.
func (s *Store) RestoreCorefile() {
	if _, config, _, err := s.readFile(); err == nil && config != nil { // without a usable file, there is no earlier one
		s.cfg.Corefile.Restore(config)
	}
}

// restoreFromFile returns the number of bytes at the end of the file that could not be used.
func (s *Store) restoreFromFile() (damagedBytes int, err error) {
	tables, config, damagedBytes, err := s.readFile()
	if err != nil {
		return 0, err
	}
	if err := s.cfg.Table.Restore(tables...); err != nil {
		return 0, err
	}
	if config != nil {
		s.cfg.Corefile.Restore(config)
	}
	return damagedBytes, nil
}

// readFile returns the content of the file, and the number of damaged bytes at its end.
func (s *Store) readFile() (tables [][]byte, config *model.DNSConfig, damagedBytes int, err error) {
	data, err := os.ReadFile(s.cfg.File)
	if err != nil {
		return nil, nil, 0, err
	}

	damagedBytes = len(data) - len(magic)
	var lastConfig []byte
	for table, config := range readFrames(data) {
		damagedBytes -= frameHeaderLen + len(table) + len(config)
		if len(table) > 0 {
			tables = append(tables, table)
		}
		if len(config) > 0 {
			lastConfig = config
		}
	}

	if len(tables) == 0 {
		return nil, nil, 0, errDamaged
	}

	if err := json.Unmarshal(lastConfig, &config); err != nil {
		return nil, nil, 0, fmt.Errorf("%w: %w", errDamaged, err)
	}
	return tables, config, damagedBytes, nil
}
