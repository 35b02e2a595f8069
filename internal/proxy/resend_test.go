package proxy

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	h2 "golang.org/x/net/http2"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"

	"minato/internal/model"
)

func TestNoCallOfGRPCIsLostOrRepeatedWhenConnectionsAreRenewed(t *testing.T) {
	callAcrossRenewals(t, 3000)
}

func callAcrossRenewals(t *testing.T, calls int64) {
	arrived := make([]atomic.Int32, calls)
	count := func(_ any, stream grpc.ServerStream) error {
		var message []byte
		if err := stream.RecvMsg(&message); err != nil {
			return err
		}
		var id int
		fmt.Sscan(string(message), &id)
		arrived[id].Add(1)
		return stream.SendMsg(&message)
	}
	aging := grpc.KeepaliveParams(keepalive.ServerParameters{MaxConnectionAge: 50 * time.Millisecond})
	w := start(t, func(c *Config) { c.OnBackendFailure = func(f model.BackendFailure) { t.Error(f.Text) } })
	w.serveGRPC(startGRPC(t, listenTCP(t), count, aging),
		startGRPC(t, listenTCP(t), count, aging, grpc.MaxConcurrentStreams(10)),
		startGRPC(t, listenTCP(t), count, aging, grpc.MaxConcurrentStreams(2)))
	conn := w.dialGRPC()
	var next atomic.Int64
	var callers sync.WaitGroup
	for range 30 {
		callers.Go(func() {
			for id := next.Add(1) - 1; id < calls; id = next.Add(1) - 1 {
				in, out := fmt.Appendln(nil, id), []byte(nil)
				if id%100 == 0 {
					in = append(in, make([]byte, 100<<10)...)
				}
				if err := conn.Invoke(t.Context(), "/test/count", &in, &out); err != nil || !bytes.Equal(in, out) {
					t.Errorf("call %d: %d of %d bytes are back, %v", id, len(out), len(in), err)
					return
				}
			}
		})
	}
	callers.Wait()
	for id := range arrived {
		if n := arrived[id].Load(); n != 1 {
			t.Fatalf("call %d has arrived %d times", id, n)
		}
	}
}

// All calls are open at the same time, so each needs a connection of its own.
func TestABurstReachesABackendWithOneStreamForEachConnection(t *testing.T) {
	const calls = 100
	var arrived atomic.Int32
	all := make(chan struct{})
	w, l := start(t, nil), listenLossy(t)
	w.serveGRPC(startGRPC(t, l, func(_ any, stream grpc.ServerStream) error {
		if arrived.Add(1) == calls {
			close(all)
		}
		select {
		case <-all:
		case <-stream.Context().Done():
		}
		return answerGRPC(nil, stream)
	}, grpc.MaxConcurrentStreams(1)))
	conn := w.dialGRPC()
	callers, ctx := errgroup.WithContext(t.Context())
	for range calls {
		callers.Go(func() error { return conn.Invoke(ctx, "/test/echo", new([]byte), new([]byte)) })
	}
	if err := callers.Wait(); err != nil || l.accepted() != calls {
		t.Errorf("%d connections, %v", l.accepted(), err)
	}
}

// refusal is how a backend of HTTP/2 ends a stream. It closes the connection after an error.
type refusal func(f *h2.Framer, id uint32) error

func resetting(code h2.ErrCode) refusal {
	return func(f *h2.Framer, id uint32) error { return f.WriteRSTStream(id, code) }
}

func goingAway(f *h2.Framer, _ uint32) error { return f.WriteGoAway(0, h2.ErrCodeNo, nil) }

// refuser is a backend of HTTP/2 that acts when it has some bytes of a request. It refuses the first requests, and
// answers the others with the checksum of these bytes.
type refuser struct {
	size     int
	times    int32
	refuse   refusal
	requests atomic.Int32
}

func (r *refuser) start(t *testing.T) (addr string) {
	return streams(t, func(c net.Conn) {
		context.AfterFunc(t.Context(), func() { c.Close() })
		r.serve(c)
	})
}

func (r *refuser) serve(c net.Conn) {
	io.CopyN(io.Discard, c, int64(len(h2.ClientPreface)))
	f := h2.NewFramer(c, c)
	f.WriteSettings(h2.Setting{ID: h2.SettingInitialWindowSize, Val: 1 << 30})
	f.WriteWindowUpdate(0, 1<<30)
	var id uint32
	var content []byte
	for frame, err := f.ReadFrame(); err == nil; frame, err = f.ReadFrame() {
		if _, begins := frame.(*h2.HeadersFrame); begins {
			id, content = frame.Header().StreamID, nil
		} else if data, ok := frame.(*h2.DataFrame); ok && data.StreamID == id {
			content = append(content, data.Data()...)
		}
		if id == 0 || len(content) < r.size {
			continue
		}
		if r.requests.Add(1) > r.times {
			const status200 = 0x88
			f.WriteHeaders(h2.HeadersFrameParam{StreamID: id, BlockFragment: []byte{status200}, EndHeaders: true})
			f.WriteData(id, true, fmt.Append(nil, crc32.ChecksumIEEE(content)))
		} else if r.refuse(f, id) != nil {
			return
		}
		id = 0
	}
}

func TestOnlyWhatABackendDeclaresUnprocessedIsSentAgain(t *testing.T) {
	refused := resetting(h2.ErrCodeRefusedStream)
	closing := func(*h2.Framer, uint32) error { return io.EOF }
	covering := func(f *h2.Framer, id uint32) error { return errors.Join(f.WriteGoAway(id, h2.ErrCodeNo, nil), io.EOF) }
	for _, c := range []struct {
		name            string
		refuse          refusal
		times, requests int32
		sizes           []int
	}{
		{"REFUSED_STREAM", refused, 3, 4, []int{0, 5, 256 << 10}},
		{"GOAWAY", goingAway, 3, 4, []int{0, 5, 256 << 10}},
		{"until the second backend", refused, 4, 5, []int{0, 5}},
		{"for ever", refused, 1000, 8, []int{0, 5}},
		{"more than is kept", refused, 1, 1, []int{300 << 10}},
		{"PROTOCOL_ERROR", resetting(h2.ErrCodeProtocol), 1, 1, []int{0, 5}},
		{"CANCEL", resetting(h2.ErrCodeCancel), 1, 1, []int{0, 5}},
		{"a closed connection", closing, 1, 1, []int{0, 5}},
		{"GOAWAY that includes the stream", covering, 1, 1, []int{0, 5}},
	} {
		for _, size := range c.sizes {
			for _, open := range []bool{false, true} {
				t.Run(fmt.Sprintf("%s, %d bytes, open %t", c.name, size, open), func(t *testing.T) {
					r, w := &refuser{size: size, times: c.times, refuse: c.refuse}, start(t, nil)
					w.serveGRPC(r.start(t), r.start(t))
					content := make([]byte, size)
					rand.NewChaCha8([32]byte{}).Read(content)
					body, want := io.Reader(bytes.NewReader(content)), "502"
					if open {
						from, to := io.Pipe()
						go to.Write(content)
						body = from
					}
					if c.requests > c.times {
						want = fmt.Sprint("200 ", crc32.ChecksumIEEE(content))
					}
					begins(t, "the response", do(t, w.client(true, nil), http.MethodPost, "https://x/", body), want)
					if n := r.requests.Load(); n != c.requests {
						t.Errorf("the backends got %d requests, want %d", n, c.requests)
					}
				})
			}
		}
	}
}
