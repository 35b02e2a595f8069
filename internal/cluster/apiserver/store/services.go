package store

import (
	"context"
	"sync"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3client"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3rpc"
	"go.etcd.io/etcd/server/v3/proxy/grpcproxy/adapter"
)

// etcdServices wraps etcd's KV and watch services, so that the store can wait for running calls before it closes the
// database. Normally etcd's gRPC server does that, but the clients in this process bypass it. The wait is needed
// because upstream's watches keep reading for a moment after they are stopped.
type etcdServices struct {
	etcdserverpb.KVServer
	etcdserverpb.WatchServer
	meter       *quotaMeter
	writes      writeRevisions
	activeCalls sync.RWMutex // locked for reading by each call
	ctx         context.Context
	cancel      context.CancelFunc
}

func newServices(etcd *etcdserver.EtcdServer, m *quotaMeter) *etcdServices {
	s := &etcdServices{KVServer: v3rpc.NewKVServer(etcd), WatchServer: v3rpc.NewWatchServer(etcd), meter: m}
	s.writes.lastByPrefix = map[string]int64{}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	return s
}

// stop ends the watches and waits for all calls. Later calls fail.
func (s *etcdServices) stop() {
	s.cancel()
	s.activeCalls.Lock()
	defer s.activeCalls.Unlock()
}

func (s *etcdServices) newClient(etcd *etcdserver.EtcdServer) *clientv3.Client {
	c := v3client.New(etcd)
	c.KV = clientv3.NewKVFromKVClient(adapter.KvServerToKvClient(s), c)
	c.Watcher = clientv3.NewWatchFromWatchClient(adapter.WatchServerToWatchClient(s), c)
	return c
}

// beginCall read-locks s.activeCalls, which the caller must unlock. If the store has stopped, it returns an error
// instead.
func (s *etcdServices) beginCall() error {
	s.activeCalls.RLock()
	if s.ctx.Err() != nil {
		s.activeCalls.RUnlock()
		return rpctypes.ErrGRPCStopped
	}
	return nil
}

func (s *etcdServices) Range(ctx context.Context, r *etcdserverpb.RangeRequest) (*etcdserverpb.RangeResponse, error) {
	if err := s.beginCall(); err != nil {
		return nil, err
	}
	defer s.activeCalls.RUnlock()
	return s.KVServer.Range(ctx, r)
}

func (s *etcdServices) Txn(ctx context.Context, r *etcdserverpb.TxnRequest) (*etcdserverpb.TxnResponse, error) {
	if err := s.beginCall(); err != nil {
		return nil, err
	}
	defer s.activeCalls.RUnlock()
	if err := s.meter.admit(ctx, s.KVServer, r.Success); err != nil {
		return nil, err
	}
	defer s.meter.recordWrites(r.Success) // upstream's storage never writes in the Failure branch
	answer, err := s.KVServer.Txn(ctx, r)
	if err == nil && answer.Succeeded {
		s.writes.record(r.Success, answer.Header.Revision)
	}
	return answer, err
}

func (s *etcdServices) Watch(stream etcdserverpb.Watch_WatchServer) error {
	if err := s.beginCall(); err != nil {
		return err
	}
	defer s.activeCalls.RUnlock()
	ctx, cancel := context.WithCancel(stream.Context())
	defer cancel()
	defer context.AfterFunc(s.ctx, cancel)()
	return s.WatchServer.Watch(cancelableWatchStream{stream, ctx})
}

// cancelableWatchStream replaces the context of a watch stream, so that stopping the store ends the watch.
type cancelableWatchStream struct {
	etcdserverpb.Watch_WatchServer
	ctx context.Context
}

func (s cancelableWatchStream) Context() context.Context { return s.ctx }
