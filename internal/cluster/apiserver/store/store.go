// Package store runs the single-member etcd in which the API keeps its objects. It does not listen on any port: its
// clients are in this process and call it directly. Writes are synced to disk before they are answered. The package
// does not know the types of the stored objects.
package store

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/version"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"

	"minato/internal/sys/lockfile"
	"minato/internal/sys/wake"
)

// ErrLocked says that another process has the same store open.
var ErrLocked = errors.New("another process is using this instance")

// maxTxnOps is large enough to write all objects of a new cluster in one transaction.
const maxTxnOps = 1024

// Config configures a Store.
type Config struct {
	// Dir holds the data and the lock. It is created with mode 0700.
	Dir string
	Log *slog.Logger
	// Quota is the total size of objects, in bytes, at which the store is full. 0 turns off both the limit and compaction,
	// for a store that is opened only to be copied.
	Quota int64
}

// Store is a running etcd. Its methods are safe for concurrent use.
type Store struct {
	etcd            *embed.Etcd
	services        *etcdServices
	meter           *quotaMeter
	activeDumps     atomic.Int32
	dir             string
	log             *slog.Logger
	stopHousekeeper func() // nil if Config.Quota is 0
	stopWALPurge    func()
	lock            *os.File
	failure         *fatalErrorHook
	stopped         chan struct{} // closed when etcd has stopped or failed
}

// Start opens the store and waits until it is ready. If another process has opened the same store, the error wraps
// ErrLocked: two writers would destroy each other's data.
func Start(ctx context.Context, cfg Config) (*Store, error) {
	if err := os.MkdirAll(cfg.Dir, 0o700); err != nil {
		return nil, withAdvice(cfg.Dir, fmt.Errorf("create the store's folder: %w", err))
	}

	path := filepath.Join(cfg.Dir, "lock")
	lock, err := lockfile.Lock(path)
	if errors.Is(err, lockfile.ErrLocked) {
		return nil, fmt.Errorf("%w: %s is locked", ErrLocked, path)
	}
	if err != nil {
		return nil, withAdvice(cfg.Dir, err)
	}

	s := &Store{
		lock:    lock,
		failure: newFatalErrorHook(cfg.Dir),
		stopped: make(chan struct{}),
		meter:   &quotaMeter{writeSignal: wake.New()},
		dir:     cfg.Dir,
		log:     cfg.Log,
	}
	err = s.open(ctx, cfg)
	if err == nil && cfg.Quota > 0 {
		err = s.startHousekeeper(ctx, cfg.Quota)
	}
	if err != nil {
		s.Stop()
		return nil, err
	}
	return s, nil
}

// startHousekeeper starts the goroutine that compacts the store and enforces the quota, and waits until the quota is
// set up. A fatal etcd error can kill or block that goroutine, so the waits for it also end when the store fails.
func (s *Store) startHousekeeper(ctx context.Context, quota int64) error {
	ctx, cancel := context.WithCancel(ctx)
	prepared := make(chan error, 1)
	ended := make(chan struct{})
	s.stopHousekeeper = func() {
		cancel()
		select {
		case <-ended:
		case <-s.failure.done:
		}
	}

	go func() { // ends with ctx
		defer close(ended)
		s.startWALPurge()
		defer func() { s.stopWALPurge() }() // a closure, because defragment replaces s.stopWALPurge
		h := &housekeeper{Store: s}
		err := h.setUpQuota(ctx, quota)
		prepared <- err
		if err == nil {
			h.run(ctx, compactInterval)
		}
	}()

	select {
	case err := <-prepared:
		return err
	case <-s.failure.done:
		return s.failure.err
	}
}

// open starts etcd, and waits until it is ready.
func (s *Store) open(ctx context.Context, cfg Config) error {
	type result struct {
		etcd *embed.Etcd
		err  error
	}

	// Start etcd in a goroutine of its own, because a fatal error ends the calling goroutine (see fatalErrorHook).
	started := make(chan result, 1)
	go func() {
		defer func() {
			if p := recover(); p != nil { // parts of etcd panic if the log is damaged
				s.failure.fail(fmt.Sprint(p), nil)
			}
		}()
		c := etcdConfig(cfg, s.failure)
		if err := checkLog(c.Dir, newLog(cfg.Log, s.failure)); err != nil {
			started <- result{nil, err}
			return
		}
		e, err := embed.StartEtcd(c)
		started <- result{e, err}
	}()

	var e *embed.Etcd
	select {
	case r := <-started:
		if r.err != nil {
			return withAdvice(cfg.Dir, fmt.Errorf("start etcd: %w", unreadableError{r.err}))
		}
		e = r.etcd
		s.failure.hasReadFiles.Store(true) // later failures no longer suggest damaged files
	case <-s.failure.done:
		return s.failure.err
	}

	s.etcd = e
	s.services = newServices(e.Server, s.meter)
	go func() { // ends with etcd
		defer close(s.stopped)
		select {
		case <-e.Server.StopNotify():
		case <-s.failure.done:
		}
	}()

	select {
	case <-e.Server.ReadyNotify():
		return nil
	case <-s.failure.done:
		return s.failure.err
	case <-e.Server.StopNotify():
		return errors.New("start etcd: it stopped")
	case <-ctx.Done():
		return fmt.Errorf("wait for etcd: %w", ctx.Err())
	}
}

// pinStorageVersion keeps etcd's files in the 3.6 format, because minato 0.7 refuses a later one after a rollback. etcd
// has no setting for this: it upgrades the files to the version of its oldest member. So the only member claims to be
// version 3.6. See docs/design/decisions/0013-store-format.md.
var pinStorageVersion = sync.OnceFunc(func() { version.Version = version.V3_6.String() })

func etcdConfig(cfg Config, f *fatalErrorHook) *embed.Config {
	pinStorageVersion()
	c := embed.NewConfig()
	c.Name = "minato"
	c.Dir = filepath.Join(cfg.Dir, "data")

	// A single member with clients in its own process needs no listeners. The advertised URLs keep etcd's defaults,
	// because they only identify the member.
	c.ListenClientUrls, c.ListenPeerUrls = nil, nil
	c.InitialCluster = c.InitialClusterFromName(c.Name)
	c.EnableGRPCGateway = false

	// There are no other voters, so the election can be over in a tenth of a second.
	c.TickMs, c.ElectionMs = 20, 100
	c.QuotaBackendBytes = -1 // no limit; quotaMeter enforces the quota instead
	c.MaxWalFiles = 0        // no purging; startWALPurge deletes old files instead
	c.MaxTxnOps = maxTxnOps
	c.WatchProgressNotifyInterval = time.Minute // as often as a watch cache sends bookmarks

	// Keep few log entries in memory. They only serve slow followers, and this cluster has none.
	c.SnapshotCount, c.SnapshotCatchUpEntries = 2000, 5
	c.ZapLoggerBuilder = embed.NewZapLoggerBuilder(newLog(cfg.Log, f))
	return c
}

// NewClient returns a client with a watch stream of its own. The caller must close it. When the store stops, watches
// end, and other calls fail.
func (s *Store) NewClient() *clientv3.Client { return s.services.newClient(s.etcd.Server) }

// Stopped returns a channel that is closed when the store has stopped, by Stop or by a failure. Err returns the
// failure.
func (s *Store) Stopped() <-chan struct{} { return s.stopped }

// Err returns the failure that ended the store, or nil if there was none.
func (s *Store) Err() error {
	select {
	case <-s.failure.done:
		return s.failure.err
	default:
		return nil
	}
}

// Stop waits for the calls of all clients, closes the store, and then releases the lock. If the store has failed, etcd
// is not closed: one of its goroutines is gone, and closing would wait for it forever.
func (s *Store) Stop() {
	if s.stopHousekeeper != nil {
		s.stopHousekeeper()
	}
	if s.etcd != nil && s.Err() == nil {
		s.services.stop()
		s.etcd.Close()
	}
	s.lock.Close()
}
