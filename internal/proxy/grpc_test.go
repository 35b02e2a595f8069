package proxy

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"minato/internal/model"
	"minato/internal/route"
)

// rawCodec sends messages as they are, so that the tests need no generated code.
type rawCodec struct{}

func (rawCodec) Name() string                       { return "raw" }
func (rawCodec) Marshal(v any) ([]byte, error)      { return *v.(*[]byte), nil }
func (rawCodec) Unmarshal(data []byte, v any) error { *v.(*[]byte) = data; return nil }

// answerGRPC echoes all messages, and ends with a trailer.
func answerGRPC(_ any, stream grpc.ServerStream) error {
	switch method, _ := grpc.MethodFromServerStream(stream); method {
	case "/test/missing":
		return status.Error(codes.NotFound, "there is nothing")
	case "/test/timed":
		if _, known := stream.Context().Deadline(); !known {
			return status.Error(codes.Internal, "the client's deadline did not arrive")
		}
	}
	stream.SetTrailer(metadata.Pairs("sum", "42", "www-authenticate", "Bearer", "cache-control", "no-store"))
	for {
		var message []byte
		if err := stream.RecvMsg(&message); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		if err := stream.SendMsg(&message); err != nil {
			return err
		}
	}
}

func listenTCP(t testing.TB) net.Listener {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	return l
}

func startGRPC(t testing.TB, l net.Listener, answer grpc.StreamHandler, options ...grpc.ServerOption) (addr string) {
	server := grpc.NewServer(append(options, grpc.ForceServerCodec(rawCodec{}), grpc.UnknownServiceHandler(answer))...)
	go server.Serve(l)
	t.Cleanup(server.Stop)
	return l.Addr().String()
}

// serveGRPC serves the host x by backends of HTTP/2.
func (w *world) serveGRPC(backends ...string) {
	w.change(w.serve("x", backends...), func(i *model.Ingress) { i.EditPolicy().Upstream.Protocol = model.GRPC })
}

func (w *world) dialGRPC() *grpc.ClientConn { return dialGRPC(w.t, w.plain, insecure.NewCredentials()) }

// TestGRPC uses the usual client and server of gRPC.
func TestGRPC(t *testing.T) {
	w := start(t, nil)
	w.serveGRPC(startGRPC(t, listenTCP(t), answerGRPC))
	secure := credentials.NewTLS(&tls.Config{InsecureSkipVerify: true})
	for addr, security := range map[string]credentials.TransportCredentials{w.secure: secure, w.plain: insecure.NewCredentials()} {
		callGRPC(t, addr, security)
	}
}

func dialGRPC(t testing.TB, addr string, security credentials.TransportCredentials) *grpc.ClientConn {
	conn, err := grpc.NewClient("passthrough:///x", grpc.WithDefaultCallOptions(grpc.ForceCodec(rawCodec{})),
		grpc.WithTransportCredentials(security),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "tcp", addr)
		}))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return conn
}

func callGRPC(t *testing.T, addr string, security credentials.TransportCredentials) {
	conn := dialGRPC(t, addr, security)
	for _, c := range []struct {
		method string
		want   codes.Code
	}{{"/test/echo", codes.OK}, {"/test/missing", codes.NotFound}, {"/test/timed", codes.OK}} {
		ctx, cancel := context.WithTimeout(t.Context(), wait)
		in, out, trailer := []byte("ping"), []byte(nil), metadata.MD{}
		err := conn.Invoke(ctx, c.method, &in, &out, grpc.Trailer(&trailer))
		if status.Code(err) != c.want || err == nil && (string(out) != "ping" || trailer.Get("sum")[0] != "42") {
			t.Errorf("%s: %q, trailer %v, %v; want %s", c.method, out, trailer, err, c.want)
		}
		cancel()
	}
	stream, err := conn.NewStream(t.Context(), &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, "/test/echo")
	if err != nil {
		t.Fatal(err)
	}
	for _, message := range []string{"one", "two"} { // the second one is sent when the first one is back
		in, out := []byte(message), []byte(nil)
		if err := errors.Join(stream.SendMsg(&in), stream.RecvMsg(&out)); err != nil || string(out) != message {
			t.Fatalf("sent %s, got %q, %v", message, out, err)
		}
	}
	stream.CloseSend()
	if err := stream.RecvMsg(new([]byte)); !errors.Is(err, io.EOF) || stream.Trailer().Get("sum")[0] != "42" {
		t.Errorf("the stream ends with %v, trailer %v", err, stream.Trailer())
	}
}

func TestTrailersOfGRPCMayHaveTheNamesOfHeaders(t *testing.T) {
	w := start(t, nil)
	w.serveGRPC(startGRPC(t, listenTCP(t), answerGRPC))
	want := "[Bearer] [no-store] <nil>"
	if engine == route.EngineStandard {
		want = "[] [] <nil>" // net/http drops them, as docs/reference/http.md says
	}
	var trailer metadata.MD
	err := w.dialGRPC().Invoke(t.Context(), "/test/echo", new([]byte), new([]byte), grpc.Trailer(&trailer))
	if got := fmt.Sprint(trailer["www-authenticate"], trailer["cache-control"], err); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
