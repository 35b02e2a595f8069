package installed

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"minato/internal/inspect/report"
	"minato/internal/sys/controlsocket"
	"minato/test/kit/fakeapi"
	"minato/test/kit/podapi"
)

// The pods here are imitated, for the states that real ones do not reach on demand. test/kernel/agent asks real ones.

type world struct {
	*podapi.API
	t       *testing.T
	objects *fakeapi.Server
}

func newWorld(t *testing.T) world {
	objects := fakeapi.New()
	return world{podapi.New(t, objects), t, objects}
}

func (w world) open(namespace string) *Cluster {
	c, err := Open(w.Kubeconfig, "", namespace)
	if err != nil {
		w.t.Fatal(err)
	}
	c.Timeout = 5 * time.Minute
	c.ObserveTimeout = c.Timeout
	w.t.Cleanup(c.Close)
	return c
}

func (w world) agent(node string, run podapi.Process) {
	w.Add(podapi.Pod(WorkloadAgent, "minato-system", "agent-"+node, node), run)
}

func (w world) status() Status {
	w.t.Helper()
	s, err := w.open("").Status(w.t.Context(), "")
	if err != nil {
		w.t.Fatal(err)
	}
	return s
}

// serving is a pod that answers each request with the text that f returns for its path.
func serving(f func(path string) string) podapi.Process {
	return func(_ []string, in io.Reader, out, _ io.Writer) int {
		fmt.Fprint(out, controlsocket.PipeGreeting)
		for requests := bufio.NewReader(in); ; {
			r, err := http.ReadRequest(requests)
			if err != nil {
				return 0
			}
			body := f(r.URL.Path)
			fmt.Fprintf(out, "HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s", len(body), body)
		}
	}
}

// reporting is a pod with this state. more has the answers for other paths.
func reporting(r report.Pod, more map[string]string) podapi.Process {
	text, _ := json.Marshal(r)
	return serving(func(path string) string {
		if path == "/status" {
			return string(text)
		}
		return more[path]
	})
}

var proxy = report.Pod{Version: "v2", EnabledComponents: []string{"proxy"}, Serving: true, NumServices: 7}

// guarded answers like a pod in which an admission policy forbids pods/exec.
func guarded(_ []string, _ io.Reader, _, errs io.Writer) int {
	fmt.Fprintln(errs, "a policy denied the request")
	return 1
}

const guardedReason = "the API does not allow pods/exec: a policy denied the request"

func crashing(_ []string, _ io.Reader, _, errs io.Writer) int {
	fmt.Fprintln(errs, "minato-agent: no socket")
	return 1
}

// squeezed has single spaces between the columns, and no address of the API.
func squeezed(text string) string {
	var lines []string
	for line := range strings.Lines(text) {
		line, _, _ = strings.Cut(line, "; API http")
		lines = append(lines, strings.Join(strings.Fields(line), " "))
	}
	return strings.Join(lines, "\n")
}

func expectText(t *testing.T, got, want string) {
	t.Helper()
	if got = squeezed(got); got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}
