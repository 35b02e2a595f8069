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

	file    journal // only Run uses this field and those below
	written content // content of the file; empty: the file must be rewritten
	told    string  // the last error that was logged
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
	return &Store{cfg: cfg, changed: wake.New(), file: journal{path: cfg.File, floor: 256 << 10}}
}

// Name returns the component's name in reports.
func (*Store) Name() string { return "dns on disk" }

// Withdraw does nothing. Run removes deleted names from the file soon after the next Publish.
func (*Store) Withdraw(context.Context, *model.Snapshot) error { return nil }

// Publish tells Run to write the file soon.
func (k *Store) Publish(context.Context, *model.Snapshot, func(model.ServiceName) bool) error {
	k.changed.Notify()
	return nil
}

// Run writes the file after changes until ctx ends, and then a last time if something has changed. It returns nil.
func (k *Store) Run(ctx context.Context) error {
	defer k.file.close()

	const share = 100
	var next time.Time // earliest time of the next write
	for {
		select {
		case <-ctx.Done():
			k.write()
			return nil
		case <-k.changed:
		}
		if wake.Sleep(ctx, max(k.cfg.WriteDelay, time.Until(next))) != nil {
			continue
		}
		began := time.Now()
		if k.write() {
			next = time.Now().Add(max(k.cfg.MinWriteInterval, share*time.Since(began)))
		}
	}
}

// write updates the file and reports whether there was something to write. After an error, the next change rewrites the
// whole file. An error that repeats is logged only once.
func (k *Store) write() bool {
	now := content{k.cfg.Table.State(), k.cfg.Corefile.ActiveConfig()}
	if now.table == nil || k.cfg.File == "" {
		return false
	}

	b := now.since(k.written)
	if len(b) == 0 {
		k.written = now // otherwise the same comparison would be repeated every time
		return false
	}
	if k.written.table != nil && !k.file.takes(b) {
		k.written = content{}
		b = now.since(k.written)
	}

	put := k.file.append
	if k.written.table == nil {
		put = k.file.replace
	}

	if err := put(b); err != nil {
		if err.Error() != k.told {
			k.cfg.Log.Warn("dns: the last good names are not kept on disk: after a crash names are unknown until the API is up",
				"error", err)
		}
		k.told = err.Error()
		k.written = content{}
		return true
	}

	k.told = ""
	k.written = now
	return true
}

// since returns a frame with the changes since old, or nil if there are none.
func (c content) since(old content) []byte {
	b := c.table.AppendChanges(make([]byte, header), old.table)
	table := len(b) - header
	if old.table == nil || !c.config.Equal(old.config) {
		text, err := json.Marshal(c.config)
		if err != nil {
			panic(err) // cannot happen: the configuration consists of strings and a map
		}
		b = append(b, text...)
	}

	if len(b) == header {
		return nil
	}

	seal(b, table)
	return b
}

// Restore loads the file into the table and the Corefile, which must still be empty. It reports whether a table was
// restored. A missing file is normal; an unusable file is logged and ignored.
func (k *Store) Restore() bool {
	info, err := os.Stat(k.cfg.File)
	if errors.Is(err, fs.ErrNotExist) {
		return false
	}

	lost := 0
	if err == nil {
		lost, err = k.restore()
	}

	if err != nil {
		k.cfg.Log.Warn("dns: the last good names are not served: names are unknown until the API is up", "file", k.cfg.File,
			"error", err)
		return false
	}

	k.cfg.Log.Info("dns: serving the names of the last run until the API is up", "file", k.cfg.File, "written",
		info.ModTime())
	if lost > 0 {
		k.cfg.Log.Warn("dns: the end of the last good names is damaged: what changed last is unknown until the API is up",
			"file", k.cfg.File, "bytes", lost)
	}
	return true
}

// RestoreCorefile loads only the Corefile, for a process that has no use for the last names. It stays in force if the
// one in the API is invalid.
func (k *Store) RestoreCorefile() {
	if _, config, _, err := k.read(); err == nil && config != nil { // without a usable file, there is no earlier one
		k.cfg.Corefile.Restore(config)
	}
}

// restore returns the number of bytes at the end of the file that could not be used.
func (k *Store) restore() (lost int, err error) {
	tables, config, lost, err := k.read()
	if err != nil {
		return 0, err
	}
	if err := k.cfg.Table.Restore(tables...); err != nil {
		return 0, err
	}
	if config != nil {
		k.cfg.Corefile.Restore(config)
	}
	return lost, nil
}

// read returns the content of the file, and the number of damaged bytes at its end.
func (k *Store) read() (tables [][]byte, config *model.DNSConfig, lost int, err error) {
	b, err := os.ReadFile(k.cfg.File)
	if err != nil {
		return nil, nil, 0, err
	}

	lost = len(b) - len(magic)
	var last []byte
	for table, config := range frames(b) {
		lost -= header + len(table) + len(config)
		if len(table) > 0 {
			tables = append(tables, table)
		}
		if len(config) > 0 {
			last = config
		}
	}

	if len(tables) == 0 {
		return nil, nil, 0, errDamaged
	}

	if err := json.Unmarshal(last, &config); err != nil {
		return nil, nil, 0, fmt.Errorf("%w: %w", errDamaged, err)
	}
	return tables, config, lost, nil
}
