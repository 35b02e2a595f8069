// Package lastgood saves a node's last good DNS table and its active Corefile to disk, so that after a crash the next
// process can answer queries before the API server is up. Pods survive such a crash, and the kernel keeps translating
// their connections. This package keeps their names working too.
//
// The file is a journal: a full copy of the table, followed by changes. When the changes grow larger than the copy, the
// file is replaced by a rename. Writes are batched, and take at most 1% of the time.
//
// The file is not synced. It only has to survive a crash of the process, because a crash of the machine also removes
// all pods and rules. Checksums detect an incomplete or damaged frame, which is ignored along with everything after it.
//
// This package does not answer queries (dns.Table does), or decide when to restore a table (package node does).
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

// Config configures a Store. All fields except the durations are required.
type Config struct {
	File     string // its directory must exist; if empty, nothing is saved
	Table    *dns.Table
	Corefile interface {
		ActiveConfig() *model.DNSConfig
		Restore(*model.DNSConfig)
	}
	Log *slog.Logger

	// WriteDelay is how long changes are collected before a write. The default is 50 ms.
	WriteDelay time.Duration
	// MinWriteInterval is the minimum pause after a write. The default is 1 s. After a slow write the pause is longer; see
	// writePauseFactor.
	MinWriteInterval time.Duration
}

// writePauseFactor limits the time spent on writing: the pause after a write is at least this many times as long as the
// write took.
const writePauseFactor = 100

// Store saves the DNS table and the Corefile to a file. It is an apply.Publisher, and must be ordered after the table
// and the Corefile. Create it with New.
type Store struct {
	cfg     Config
	changed wake.Signal

	// Only Run uses the remaining fields.
	journal         journal
	lastWritten     savedState // the state in the file; zero if the file must be rewritten
	lastLoggedError string
}

// savedState is the DNS table and the Corefile, as they are saved in the file.
type savedState struct {
	table  *dns.State
	config *model.DNSConfig
}

// New returns a Store. It does not access the file.
func New(cfg Config) *Store {
	cfg.WriteDelay = cmp.Or(cfg.WriteDelay, 50*time.Millisecond)
	cfg.MinWriteInterval = cmp.Or(cfg.MinWriteInterval, time.Second)
	return &Store{
		cfg:     cfg,
		changed: wake.New(),
		journal: journal{path: cfg.File, minRewriteBytes: 256 << 10},
	}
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

// Run saves changes to the file until ctx is done, and then saves any remaining ones. It always returns nil.
func (s *Store) Run(ctx context.Context) error {
	defer s.journal.close()

	var nextWriteAt time.Time
	for {
		select {
		case <-ctx.Done():
			s.writeChanges()
			return nil
		case <-s.changed:
		}

		// Delay the write, to batch further changes and to keep a minimum interval between writes.
		delay := max(s.cfg.WriteDelay, time.Until(nextWriteAt))
		if err := wake.Sleep(ctx, delay); err != nil {
			continue // ctx is done, so the select above does the final write
		}

		start := time.Now()
		if wrote := s.writeChanges(); wrote {
			pause := max(s.cfg.MinWriteInterval, writePauseFactor*time.Since(start))
			nextWriteAt = time.Now().Add(pause)
		}
	}
}

// writeChanges brings the file up to date, and reports whether there was anything to write. After an error, the next
// call rewrites the whole file. A repeated error is logged only once.
func (s *Store) writeChanges() bool {
	current := savedState{table: s.cfg.Table.State(), config: s.cfg.Corefile.ActiveConfig()}
	if current.table == nil || s.cfg.File == "" {
		return false
	}

	frame := current.encodeChangesSince(s.lastWritten)
	if len(frame) == 0 {
		s.lastWritten = current // so that the next call need not compare these states again
		return false
	}

	// If the changes cannot be appended, rewrite the file with the full state. Clearing s.lastWritten causes that below.
	if s.lastWritten.table != nil && !s.journal.canAppend(frame) {
		s.lastWritten = savedState{}
		frame = current.encodeChangesSince(s.lastWritten)
	}

	write := s.journal.appendFrame
	if s.lastWritten.table == nil {
		write = s.journal.rewriteFile
	}
	if err := write(frame); err != nil {
		if err.Error() != s.lastLoggedError {
			s.cfg.Log.Warn("dns: the last good names are not kept on disk: after a crash names are unknown until the API is up",
				"error", err)
		}
		s.lastLoggedError = err.Error()
		s.lastWritten = savedState{}
		return true
	}

	s.lastLoggedError = ""
	s.lastWritten = current
	return true
}

// encodeChangesSince returns a frame with the changes from old to c, or nil if there are none.
func (c savedState) encodeChangesSince(old savedState) []byte {
	// A frame is a header, the table's changes, and the Corefile if it has changed. The header is filled in last.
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

// Restore loads the saved DNS records and the saved Corefile. Call it before either is set. It reports whether the
// records were restored. A missing file is normal; an unusable file is logged and ignored.
func (s *Store) Restore() bool {
	info, err := os.Stat(s.cfg.File)
	if errors.Is(err, fs.ErrNotExist) {
		return false
	}

	var damagedBytes int
	if err == nil {
		damagedBytes, err = s.restoreFromFile()
	}
	if err != nil {
		s.cfg.Log.Warn("dns: the last good names are not served: names are unknown until the API is up",
			"file", s.cfg.File, "error", err)
		return false
	}

	s.cfg.Log.Info("dns: serving the names of the last run until the API is up",
		"file", s.cfg.File, "written", info.ModTime())
	if damagedBytes > 0 {
		s.cfg.Log.Warn("dns: the end of the last good names is damaged: what changed last is unknown until the API is up",
			"file", s.cfg.File, "bytes", damagedBytes)
	}
	return true
}

// RestoreCorefile loads only the saved Corefile, for a process that does not need the saved table. That Corefile stays
// active if the one in the API is invalid.
func (s *Store) RestoreCorefile() {
	_, config, _, err := s.readFile()
	if err != nil || config == nil {
		return // there is no earlier Corefile to fall back to
	}
	s.cfg.Corefile.Restore(config)
}

// restoreFromFile loads the table and the Corefile. It returns the number of unusable bytes at the end of the file.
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

// readFile returns the table data of all intact frames, the latest configuration, and the number of unusable bytes at
// the end of the file.
func (s *Store) readFile() (tables [][]byte, config *model.DNSConfig, damagedBytes int, err error) {
	data, err := os.ReadFile(s.cfg.File)
	if err != nil {
		return nil, nil, 0, err
	}

	// damagedBytes starts as the size of all frames, and each intact frame is subtracted from it.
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
