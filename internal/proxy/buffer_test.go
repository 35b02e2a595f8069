package proxy

import (
	"bufio"
	"crypto/sha256"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"minato/internal/model"
	"minato/internal/proxy/spool"
	"minato/test/kit/poll"
	"minato/test/kit/testenv"
)

// buffering serves host x with buffered requests. A client can get 2 MB of the folder.
func buffering(t *testing.T, folder string, backends ...string) (*world, *model.Ingress) {
	w := start(t, func(c *Config) {
		c.Spool = spool.New(folder, spool.Limits{Disk: 4 << 20, MinFreeDisk: 1}, slog.New(slog.DiscardHandler))
	})
	return w, w.change(w.serve("x", backends...), func(i *model.Ingress) {
		i.EditPolicy().ProxyOptions.BufferRequest = true
	})
}

// numbered returns a text in which no part can take the place of another.
func numbered(size int) string {
	var b strings.Builder
	for n := 0; b.Len() < size; n++ {
		fmt.Fprintln(&b, n)
	}
	return b.String()[:size]
}

func withoutLength(text string) io.Reader { return io.MultiReader(strings.NewReader(text)) }

func describeBody(length int64, body string) string {
	return fmt.Sprintf("%d %x", length, sha256.Sum256([]byte(body)))
}

func answerWithBody(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	io.WriteString(w, describeBody(r.ContentLength, string(body)))
}

// wsgiProgram has one worker, and reads only bodies with a length.
const wsgiProgram = `
import hashlib, wsgiref.simple_server as s
def app(env, start):
    body = env["wsgi.input"].read(int(env.get("CONTENT_LENGTH") or 0))
    start("200 OK", [])
    return [("%d %s" % (len(body), hashlib.sha256(body).hexdigest())).encode()]
server = s.make_server("127.0.0.1", 0, app)
print(server.server_port, flush=True)
server.serve_forever()
`

func wsgiref(t *testing.T) (addr string) {
	cmd := exec.CommandContext(t.Context(), testenv.RequireBinary(t, "python3"), "-c", wsgiProgram)
	out, _ := cmd.StdoutPipe()
	if err := cmd.Start(); err != nil {
		t.Fatalf("start Python: %v", err)
	}
	t.Cleanup(func() { cmd.Wait() })
	if _, err := fmt.Fscanln(out, &addr); err != nil {
		t.Fatal(err)
	}
	return "127.0.0.1:" + addr
}

func TestWsgirefGetsWholeBodiesWhileAnUploadStalls(t *testing.T) {
	eachProtocol(t, func(t *testing.T, http2 bool) {
		w, _ := buffering(t, t.TempDir(), wsgiref(t))
		client, slow := w.client(http2, nil), numbered(100_000)
		body, feed := io.Pipe()
		req, _ := http.NewRequestWithContext(t.Context(), http.MethodPost, "https://x/", body)
		req.ContentLength = int64(len(slow))
		req.Header.Set("Expect", "100-continue")
		client.Transport.(*http.Transport).ExpectContinueTimeout = wait // the first write waits until the proxy reads
		stalled := make(chan string, 1)
		go func() {
			res, err := client.Do(req)
			if err != nil {
				stalled <- err.Error()
				return
			}
			defer res.Body.Close()
			text, _ := io.ReadAll(res.Body)
			stalled <- string(text)
		}()
		io.WriteString(feed, slow[:50_000])
		for _, size := range []int{0, 5, 32 << 10, 900_000} {
			text := numbered(size)
			if got := do(t, client, http.MethodPost, "https://x/", withoutLength(text)); got !=
				"200 "+describeBody(int64(size), text) {
				t.Errorf("%d bytes in chunks: %s", size, got)
			}
		}
		io.WriteString(feed, slow[50_000:])
		feed.Close()
		if got := <-stalled; got != describeBody(int64(len(slow)), slow) {
			t.Errorf("the upload that has stalled: %s", got)
		}
	})
}

func TestABodyWithoutRoomIsStreamed(t *testing.T) {
	for name, c := range map[string]struct {
		folder  string
		size    int
		chunked bool
		length  int64 // that the backend is told
	}{
		"beyond the limit":                {size: 3 << 20, length: 3 << 20},
		"beyond the limit, in chunks":     {size: 3 << 20, chunked: true, length: -1},
		"no folder, and it fits memory":   {folder: "missing", size: 1 << 20, chunked: true, length: 1 << 20},
		"no folder":                       {folder: "missing", size: 2 << 20, length: 2 << 20},
		"no folder, and it has no length": {folder: "missing", size: 2 << 20, chunked: true, length: -1},
	} {
		t.Run(name, func(t *testing.T) {
			eachProtocol(t, func(t *testing.T, http2 bool) {
				w, _ := buffering(t, filepath.Join(t.TempDir(), c.folder), backend(t, answerWithBody))
				text := numbered(c.size)
				var body io.Reader = strings.NewReader(text)
				if c.chunked {
					body = withoutLength(text)
				}
				if got := do(t, w.client(http2, nil), http.MethodPost, "https://x/", body); got !=
					"200 "+describeBody(c.length, text) {
					t.Error(got)
				}
				poll.Until(t, "each byte is counted once", func() bool {
					return w.metric("received_bytes_total i-x default") == c.size
				})
			})
		})
	}
}

func TestABufferedBodyIsSentAgainIfItsMethodAllowsIt(t *testing.T) {
	text := numbered(200_000)
	for method, want := range map[string]string{
		http.MethodPut: "200 " + describeBody(int64(len(text)), text), http.MethodPost: "502 ",
	} {
		var asked atomic.Int32
		firstFails := func(w http.ResponseWriter, r *http.Request) {
			if asked.Add(1) == 1 {
				io.CopyN(io.Discard, r.Body, 100_000)
				panic(http.ErrAbortHandler)
			}
			answerWithBody(w, r)
		}
		w, _ := buffering(t, t.TempDir(), backend(t, firstFails), backend(t, firstFails))
		if got := do(t, w.client(false, nil), method, "http://x/", withoutLength(text)); !strings.HasPrefix(got, want) {
			t.Errorf("%s: %s", method, got)
		}
		w.stop()
	}
}

func TestNoBackendSeesABufferedBodyThatIsRefused(t *testing.T) {
	w, i := buffering(t, t.TempDir(), streams(t, func(net.Conn) { t.Error("the backend was asked") }))
	w.change(i, func(i *model.Ingress) { i.EditPolicy().MaxBody = 50_000 })
	const head = "POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n"
	for want, body := range map[string]string{
		"413": "10000\r\n" + numbered(0x10000) + "\r\n0\r\n\r\n", "400": "1\r\na\r\nno size\r\n",
	} {
		if got := statuses(t, w.plain, head+body); got != want {
			t.Errorf("%s, want %s", got, want)
		}
	}
}

func TestDialoguesAreNotBuffered(t *testing.T) {
	for name, header := range map[string]string{
		"gRPC": "Content-Type: application/grpc+proto", "an upgrade": "Connection: upgrade\r\nUpgrade: tcp",
	} {
		w, _ := buffering(t, t.TempDir(), streams(t, func(c net.Conn) {
			http.ReadRequest(bufio.NewReader(c))
			io.WriteString(c, hello)
			io.Copy(io.Discard, c)
		}))
		c := connect(t, w.plain)
		io.WriteString(c, "POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n"+header+"\r\n\r\n1\r\na\r\n")
		if res, err := http.ReadResponse(bufio.NewReader(c), nil); err != nil || res.StatusCode != http.StatusOK {
			t.Errorf("%s: before the end of the body, the client has %v, %v", name, res, err)
		}
		c.Close()
		w.stop()
	}
}

func TestAMirrorGetsABufferedBody(t *testing.T) {
	copies := make(chan string, 1)
	w, i := buffering(t, t.TempDir(), backend(t, answerWithBody))
	w.edit(func(e *model.Editor) {
		e.SetService(newService("mirror", backend(t, func(_ http.ResponseWriter, r *http.Request) {
			body, _ := io.ReadAll(r.Body)
			copies <- string(body)
		})))
	})
	w.change(i, func(i *model.Ingress) { i.EditPolicy().Mirrors = []model.Mirror{{Server: "http://mirror.default.svc"}} })
	for _, text := range []string{"small", numbered(100_000)} {
		got := do(t, w.client(false, nil), http.MethodPost, "http://x/", withoutLength(text))
		poll.Until(t, "the copy", func() bool { return len(copies) > 0 })
		if copied := <-copies; copied != text || got != "200 "+describeBody(int64(len(text)), text) {
			t.Errorf("the mirror has %d of %d bytes, and the backend says %s", len(copied), len(text), got)
		}
	}
}
