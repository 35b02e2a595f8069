package proxy

import (
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"minato/internal/model"
	"minato/internal/sys/connlimit"
	"minato/test/kit/poll"
)

// endlessBody counts the bytes that its client has taken.
type endlessBody struct{ taken atomic.Int64 }

func (b *endlessBody) Read(p []byte) (int, error) {
	b.taken.Add(int64(len(p)))
	return len(p), nil
}

// waitingUploads starts a site whose server of auth-url never answers for the host "slow", so that the proxy reads no
// body there. upload sends one without an end.
func waitingUploads(t *testing.T, protocol string, budget *connlimit.Budget) (c *http.Client, upload func() *endlessBody) {
	s, asked := startSite(t, func(c *Config) { c.Budget, c.Timeouts.BackendIO = budget, time.Hour }), new(atomic.Int32)
	s.apply(classSite(t, backend(t, func(w http.ResponseWriter, r *http.Request) {
		n, _ := io.Copy(io.Discard, r.Body)
		fmt.Fprint(w, n)
	}), withHTTP3))
	slow := s.serve("slow", backend(t, func(http.ResponseWriter, *http.Request) { asked.Add(1); <-t.Context().Done() }))
	s.change(slow, func(i *model.Ingress) {
		*i.EditPolicy() = annotated(t, map[string]string{"auth-url": "http://slow.default.svc/"})
	})
	c, _ = s.connectWith(t, protocol)
	return c, func() *endlessBody {
		body, before := new(endlessBody), asked.Load()
		r, _ := http.NewRequestWithContext(t.Context(), http.MethodPost, "https://a.test/", body)
		r.Host = "slow"
		go c.Transport.RoundTrip(r)
		poll.Until(t, "the upload", func() bool { return asked.Load() > before })
		return body
	}
}

func TestEightWaitingUploadsHoldUpNothing(t *testing.T) {
	for protocol, window := range map[string]int64{"HTTP/2": 1 << 20, "HTTP/3": 64 << 10} {
		t.Run(protocol, func(t *testing.T) {
			c, upload := waitingUploads(t, protocol,
				connlimit.NewWithCapacity(1<<12, 384<<20, slog.New(slog.DiscardHandler)).Budget)
			for range 8 {
				body := upload()
				poll.Until(t, "a full window", func() bool { return body.taken.Load() >= window })
			}
			large := strings.NewReader(strings.Repeat("a", int(20*window)))
			begins(t, "a further upload", do(t, c, http.MethodPost, "https://a.test/", large), fmt.Sprint("200 ", 20*window))
		})
	}
}

func TestTheBudgetPaysForWhatUploadsMaySendAhead(t *testing.T) {
	for protocol, megabytes := range map[string]int{"HTTP/2": 1, "HTTP/3": 4} {
		t.Run(protocol, func(t *testing.T) {
			budget := connlimit.NewWithCapacity(1<<12, 384<<20, slog.New(slog.DiscardHandler)).Budget
			free := func() (megabytes int) {
				for ; ; megabytes++ {
					claim, ok := budget.AcquireMemory(connlimit.ClaimOwner{Namespace: fmt.Sprint(megabytes)}, 1<<20)
					if !ok {
						return megabytes
					}
					defer claim.Release()
				}
			}
			before := free()
			t.Run("eight uploads", func(t *testing.T) {
				_, upload := waitingUploads(t, protocol, budget)
				for range 8 {
					upload()
				}
				if held := before - free(); held < 8*megabytes {
					t.Errorf("they hold %d MB, want %d", held, 8*megabytes)
				}
			})
			if after := free(); after != before {
				t.Errorf("%d MB are free afterwards, want %d", after, before)
			}
		})
	}
}
