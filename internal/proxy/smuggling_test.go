package proxy

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"os/exec"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"minato/test/kit/proxytest"
	"minato/test/kit/testenv"
)

const next = proxytest.ClosingRequest

var statusLine = regexp.MustCompile(`HTTP/1\.[01] (\d{3}) `)

// answersTo sends bytes to a server, and returns all of its answers.
func answersTo(t *testing.T, addr, requests string) string {
	t.Helper()
	c, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	c.SetDeadline(time.Now().Add(wait))
	io.WriteString(c, requests)
	got, _ := io.ReadAll(c) // a reset after the answer is as good as an end
	return string(got)
}

// statuses sends a request and another one behind it, and returns the status of every answer.
func statuses(t *testing.T, addr, request string) string {
	t.Helper()
	var all []string
	for _, m := range statusLine.FindAllStringSubmatch(answersTo(t, addr, request+next), -1) {
		all = append(all, m[1])
	}
	return strings.Join(all, " ")
}

// requestCounter counts requests that have arrived as a whole, and those of them that were behind another one.
type requestCounter struct {
	mu            sync.Mutex
	whole, behind int
}

func (c *requestCounter) ServeHTTP(_ http.ResponseWriter, r *http.Request) {
	if _, err := io.Copy(io.Discard, r.Body); err != nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.whole++; r.URL.Path == "/next" {
		c.behind++
	}
}

// take returns the counts since the last call.
func (c *requestCounter) take() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	defer func() { c.whole, c.behind = 0, 0 }()
	return fmt.Sprint(c.whole, c.behind)
}

// startProgram runs a program until the test ends, and skips the test if it is not installed.
func startProgram(t *testing.T, name string, args ...string) io.Reader {
	t.Helper()
	testenv.SkipIfShort(t)
	cmd := exec.Command(testenv.RequireBinary(t, name), args...)
	cmd.Stderr = t.Output()
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = cmd.Process.Kill(), cmd.Wait() })
	return out
}

// nodeCounter is a requestCounter for node. It writes its port, and a GET request for /take returns the counts.
const nodeCounter = `
let whole = 0, behind = 0
const server = require('http').createServer((request, response) => {
  request.on('error', () => {}).resume().on('end', () => {
    if (request.url === '/take') {
      response.end(whole + ' ' + behind)
      whole = behind = 0
      return
    }
    whole++
    if (request.url === '/next') behind++
    response.end()
  })
})
server.keepAliveTimeout = 0 // idle connections stay open
server.listen(0, '127.0.0.1', () => console.log(server.address().port))`

// TestAmbiguousRequestsAreRefused sends the corpus through the proxy to different backends. None of them may see a part of
// a request that was refused, or take one request for two.
func TestAmbiguousRequestsAreRefused(t *testing.T) {
	for name, open := range map[string]func(*testing.T) (address string, take func() string){
		"Go": func(t *testing.T) (string, func() string) {
			c := new(requestCounter)
			return backend(t, c.ServeHTTP), c.take
		},
		"nginx": func(t *testing.T) (string, func() string) {
			c := new(requestCounter)
			return nginxBefore(t, backend(t, c.ServeHTTP)), c.take
		},
		"node": func(t *testing.T) (string, func() string) {
			port, err := bufio.NewReader(startProgram(t, "node", "-e", nodeCounter)).ReadString('\n')
			if err != nil {
				t.Fatal(err)
			}
			address := "127.0.0.1:" + strings.TrimSpace(port)
			client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
			return address, func() string {
				got := do(t, client, http.MethodGet, "http://"+address+"/take", nil)
				return strings.TrimPrefix(got, "200 ")
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			address, take := open(t)
			w := start(t, nil)
			w.serve("x", address)
			for _, c := range proxytest.AmbiguousRequests {
				if got := statuses(t, w.plain, c.Request); got != c.Want {
					t.Errorf("%s: answers %s, want %s", c.Name, got, c.Want)
				}
				accepted := strings.Count(c.Want, "200")
				if got, want := take(), fmt.Sprint(accepted, max(accepted-1, 0)); got != want {
					t.Errorf("%s: requests that the backend got, and those behind another: %s, want %s", c.Name, got, want)
				}
			}
		})
	}
}

// TestNginxRefusesNothingThatIsAccepted compares with nginx itself: minato's answers are the same, or stricter.
func TestNginxRefusesNothingThatIsAccepted(t *testing.T) {
	at := nginxBefore(t, backend(t, new(requestCounter).ServeHTTP))
	for _, c := range proxytest.AmbiguousRequests {
		got := statuses(t, at, c.Request)
		if strings.Count(c.Want, "200") > strings.Count(got, "200") {
			t.Errorf("%s: nginx answers %s, minato %s", c.Name, got, c.Want)
		}
		t.Logf("%s: nginx answers %s, minato %s", c.Name, got, c.Want)
	}
}
