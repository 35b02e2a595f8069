package http2

import (
	"bufio"
	"fmt"
	"hash/crc32"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"testing"
	"time"

	h2 "golang.org/x/net/http2"

	"minato/internal/model"
	"minato/internal/proxy"
	"minato/internal/proxy/wire"
	"minato/internal/route"
	"minato/test/kit/proxyserver"
	"minato/test/kit/proxytest"
)

const wait = time.Minute

// engines has a proxy with each engine. Their backend describes each whole request in the header Seen.
type engines struct{ own, standard proxyserver.Proxy }

func summary(content []byte) string {
	return fmt.Sprint(len(content), "/", crc32.ChecksumIEEE(content), " ")
}

// panicking is a log that ends the process, so that the fuzzer notices a panic that the proxy has caught.
type panicking struct{}

func (panicking) Write(line []byte) (int, error) { panic(string(line)) }

func startEngines(t testing.TB) engines {
	backend := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		content, err := io.ReadAll(r.Body)
		if err != nil {
			panic(http.ErrAbortHandler)
		}
		for _, name := range []string{"X-Request-Id", "X-Minato-Passes", "Content-Length"} {
			r.Header.Del(name) // random, or left to the client of HTTP/1.1
		}
		if agent := r.Header.Get("User-Agent"); r.Header["User-Agent"] != nil { // the client of net/http sends only one
			if r.Header.Del("User-Agent"); agent != "" {
				r.Header.Set("User-Agent", agent)
			}
		}
		w.Header().Set("Seen", fmt.Sprintf("%s%q %q %q %.100q", summary(content), r.Method, r.Host, r.RequestURI, r.Header))
		io.WriteString(w, "well")
	}))
	t.Cleanup(backend.Close)
	start := func(engine route.HTTPEngine) proxyserver.Proxy {
		return proxyserver.Start(t, proxy.Config{Settings: route.Settings{Engine: engine},
			Log: slog.New(slog.NewTextHandler(panicking{}, &slog.HandlerOptions{Level: slog.LevelError}))},
			backend.Listener.Addr().String(), model.HTTP)
	}
	return engines{start(route.EngineMinato), start(route.EngineStandard)}
}

// player sends a script to one proxy.
type player struct {
	*net.TCPConn
	frames  *proxytest.FrameClient
	answers map[uint32]string // by stream: the header Seen, or empty for a refusal
	end     string            // why the connection takes no more requests
	failed  bool              // that is an error
}

func newPlayer(t *testing.T, at netip.AddrPort) *player {
	c, err := net.DialTCP("tcp", nil, net.TCPAddrFromAddrPort(at))
	if err != nil {
		t.Fatal(err)
	}
	c.SetLinger(0) // or the ports run out
	c.SetDeadline(time.Now().Add(wait))
	return &player{TCPConn: c, frames: proxytest.NewFrameClient(io.Discard, bufio.NewReader(c)),
		answers: map[uint32]string{}}
}

// play returns when a step has had its effect, so that no result depends on a race.
func (p *player) play(t *testing.T, s step) {
	const ping = "\x00\x00\x08\x06\x00\x00\x00\x00\x00\xffplayed\xff"
	p.Write(append(s.frames, ping...))
	answered := func(r *request) bool { _, is := p.answers[r.id]; return is }
	for played := false; p.end == "" && (!played || s.ends != nil && !answered(s.ends)); {
		frame, err := p.frames.ReadFrame()
		switch f := frame.(type) {
		case *h2.PingFrame:
			played = played || strings.HasSuffix(ping, string(f.Data[:]))
		case *h2.MetaHeadersFrame:
			if f.PseudoValue("status") != "100" {
				p.answers[f.StreamID] = ""
			}
			for _, field := range f.Fields {
				if field.Name == "seen" {
					p.answers[f.StreamID] = field.Value
				}
			}
		case *h2.RSTStreamFrame:
			p.answers[f.StreamID] += ""
		case *h2.GoAwayFrame:
			p.end, p.failed = proxytest.DescribeFrame(f), f.ErrCode != h2.ErrCodeNo
		}
		if wire.IsTimeout(err) {
			t.Fatalf("no answer to %.200q", s.frames)
		} else if err != nil {
			p.end, p.failed = err.Error(), true
		}
	}
}

// compare counts the requests by what has become of them.
func (e engines) compare(t *testing.T, input []byte, counts map[string]int) {
	s, own, standard := newScript(input), newPlayer(t, e.own.Plain), newPlayer(t, e.standard.Plain)
	defer own.Close()
	defer standard.Close()
	for _, step := range s.steps {
		own.play(t, step)
		standard.play(t, step)
		if own.end != "" || standard.end != "" {
			// A filter ends the connection after a malformed host, at a moment of its own.
			dismissed := own.end != "" && !own.failed || standard.end != "" && !standard.failed
			if own.failed != standard.failed && !dismissed && step.odd == "" && (own.failed || !s.hasUndecodable()) {
				t.Fatalf("after %.200q, minato ends with %q, and net/http with %q", step.frames, own.end, standard.end)
			}
			break
		}
		if r := step.ends; r != nil {
			counts[judge(t, r, own.answers[r.id], standard.answers[r.id])]++
		}
	}
	e.rush(t, s)
}

func judge(t *testing.T, r *request, own, standard string) (kind string) {
	switch {
	case own != "" && (r.forbidden() != "" || !strings.HasPrefix(own, summary(r.content))):
	case own == standard && own != "":
		return "accepted"
	case own == standard:
		return "refused"
	case own == "" && r.broken:
		return "a frame that is malformed for its stream"
	case own == "" && r.trailer != nil && r.values("content-length") != nil:
		return "net/http forwards a body with a length before it has checked the trailer"
	case own == "":
		kind = r.forbidden()
	case standard == "":
		kind = r.unusual()
	}
	if kind == "" {
		t.Fatalf("%s (%s)\nminato:   %s\nnet/http: %s", r, r.forbidden(), own, standard)
	}
	return kind
}

// rush sends a script to minato's engine without waiting, so that frames meet requests in every state.
func (e engines) rush(t *testing.T, s *script) {
	p := newPlayer(t, e.own.Plain)
	defer p.Close()
	for _, step := range s.steps {
		p.Write(step.frames)
	}
	p.play(t, step{})
	for _, r := range s.requests {
		if seen := p.answers[r.id]; seen != "" && !r.broken {
			judge(t, r, seen, seen)
		}
	}
}

func randomInput(seed uint64) []byte {
	random := rand.New(rand.NewPCG(seed, 2))
	input := make([]byte, random.IntN(120))
	for i := range input {
		input[i] = byte(random.IntN(1 << random.IntN(9))) // small numbers are the usual choices
	}
	return input
}

func FuzzFrames(f *testing.F) {
	for seed := range uint64(20) {
		f.Add(randomInput(seed))
	}
	e := startEngines(f)
	f.Fuzz(func(t *testing.T, input []byte) { e.compare(t, input, map[string]int{}) })
}

func TestBackendsGetTheSameRequestsFromBothEngines(t *testing.T) {
	e, counts := startEngines(t), map[string]int{}
	for seed := range uint64(3000) {
		e.compare(t, randomInput(seed), counts)
	}
	if t.Log(counts); counts["accepted"] < 1000 || counts["refused"] < 100 {
		t.Error("the scripts are too one-sided to compare the engines")
	}
}
