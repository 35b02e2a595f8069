package proxy

import (
	"io"
	"math/rand/v2"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"minato/internal/model"
)

// TestNoRequestShowsInAnother sends requests of many shapes at once. Each is made of one letter, which must be the only
// one in all that its backend, its mirror and its client get of it.
func TestNoRequestShowsInAnother(t *testing.T) {
	var copies atomic.Int32
	pure := func(who string, r *http.Request) (letter string) {
		body, err := io.ReadAll(r.Body)
		letter = r.URL.Path[1:2]
		all := r.URL.Path[1:] + r.URL.RawQuery + r.Header.Get("X-Text") + string(body)
		if size, _ := strconv.Atoi(r.Header.Get("X-Size")); err != nil || all != strings.Repeat(letter, size) {
			t.Errorf("the %s gets %d of %d bytes, among them %.80q, %v", who, len(all), size, strings.Trim(all, letter), err)
		}
		return letter
	}
	w := start(t, nil)
	i := w.serve("x", backend(t, func(w http.ResponseWriter, r *http.Request) {
		letter := pure("backend", r)
		w.Header().Set("X-Text", r.Header.Get("X-Text"))
		size, _ := strconv.Atoi(r.Header.Get("X-Size"))
		io.WriteString(w, strings.Repeat(letter, size)) // in chunks, unless it is short
	}))
	mirror := backend(t, func(_ http.ResponseWriter, r *http.Request) { pure("mirror", r); copies.Add(1) })
	w.edit(func(e *model.Editor) { e.SetService(newService("mirror", mirror)) })
	w.change(i, func(i *model.Ingress) { i.EditPolicy().Mirrors = []model.Mirror{{Server: "http://mirror.default.svc"}} })
	var clients sync.WaitGroup
	for n := range 8 {
		c, random := w.client(n%4 == 3, nil), rand.New(rand.NewPCG(1, uint64(n)))
		clients.Go(func() {
			for range 60 {
				askInOneLetter(t, c, []string{"http", "https"}[n%2], random)
			}
		})
	}
	clients.Wait()
	if w.sent(nil); copies.Load() == 0 {
		t.Error("the mirror has got nothing")
	}
}

func askInOneLetter(t *testing.T, c *http.Client, scheme string, random *rand.Rand) {
	letter := string(rune('a' + random.IntN(26)))
	some := func(bits int) string { return strings.Repeat(letter, 1+random.IntN(1<<random.IntN(bits))) }
	path, query, text, body := some(10), some(10), some(14), some(18)
	content := io.Reader(strings.NewReader(body))
	if random.IntN(2) == 0 {
		content = io.MultiReader(content) // of unknown length
	}
	r, _ := http.NewRequest(http.MethodPut, scheme+"://x/"+path+"?"+query, content)
	size := len(path + query + text + body)
	r.Header = http.Header{"X-Text": {text}, "X-Size": {strconv.Itoa(size)}}
	res, err := c.Do(r)
	if err != nil {
		t.Error(err)
		return
	}
	defer res.Body.Close()
	if got, err := io.ReadAll(res.Body); err != nil || string(got) != strings.Repeat(letter, size) ||
		res.Header.Get("X-Text") != text {
		t.Errorf("the client gets %d of %d bytes, among them %.80q, %v", len(got), size, strings.Trim(string(got), letter), err)
	}
}
