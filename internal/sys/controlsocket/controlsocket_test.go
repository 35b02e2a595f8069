package controlsocket

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// serve runs a Backend on a socket of its own.
func serve(t *testing.T, b Backend) (*Client, string) {
	t.Helper()
	dir, err := os.MkdirTemp("", "web") // short, because a socket's path is limited to 107 bytes
	if err != nil {
		t.Fatal(err)
	}
	socket := filepath.Join(dir, "s")
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	l, err := Listen(socket, os.Getuid())
	if err != nil {
		t.Fatal(err)
	}
	go func() { done <- Serve(ctx, l, b) }()
	c := NewClient(socket)
	for { // until it answers; by then, the socket has its mode
		res, err := c.http.Get("http://minato/")
		if err == nil {
			res.Body.Close()
			break
		}
		select {
		case err := <-done:
			t.Fatal(err)
		default:
		}
	}
	t.Cleanup(func() {
		c.http.CloseIdleConnections()
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
		os.RemoveAll(dir)
	})
	return c, socket
}

func TestAnswersAreCopiedAndCarryTheExitCode(t *testing.T) {
	c, _ := serve(t, Backend{Explain: func(_ context.Context, dest string, q Query, w io.Writer) (int, error) {
		fmt.Fprintf(w, "%s from %s output=%s", dest, q.From, q.Output)
		return 3, nil
	}})
	var out bytes.Buffer
	exit, err := c.Get(t.Context(), "/explain", url.Values{"dest": {"web:80"}, "from": {"lan"}, "output": {"json"}}, &out)
	if err != nil || exit != 3 || out.String() != "web:80 from lan output=json" {
		t.Errorf("exit %d, %q, %v", exit, out.String(), err)
	}
}

func TestAListOfFlowsIsSentWhileItIsRead(t *testing.T) {
	reader, received := io.Pipe()
	c, _ := serve(t, Backend{Flows: func(_ context.Context, _ Query, w io.Writer) error {
		if _, err := w.Write(make([]byte, 1<<16)); err != nil {
			return err
		}
		first := make(chan error, 1)
		go func() {
			_, err := reader.Read(make([]byte, 1))
			first <- err
			_, _ = io.Copy(io.Discard, reader)
		}()
		select {
		case err := <-first:
			return err
		case <-time.After(time.Minute):
			return errors.New("the client has received nothing yet")
		}
	}})
	_, err := c.Get(t.Context(), "/flows", url.Values{}, received)
	received.Close()
	if err != nil {
		t.Error(err)
	}
}

func TestErrorsComeAsTheyAre(t *testing.T) {
	c, _ := serve(t, Backend{Show: func(context.Context, string, Query, io.Writer) error {
		return fmt.Errorf("show one of these: %w", ErrNotFound)
	}})
	_, err := c.Get(t.Context(), "/show/nothing", nil, io.Discard)
	if err == nil || err.Error() != "show one of these" {
		t.Errorf("got %v", err)
	}
}

func TestListsAndArchives(t *testing.T) {
	var loaded string
	c, _ := serve(t, Backend{
		Nodes:  func(context.Context) ([]Node, error) { return []Node{{Name: "node1", Ready: true}}, nil },
		Images: func(context.Context) ([]string, error) { return []string{"nginx"}, nil },
		LoadImages: func(_ context.Context, r io.Reader) ([]string, error) {
			b, err := io.ReadAll(r)
			loaded = string(b)
			return []string{"busybox"}, err
		},
	})
	nodes, err := c.Nodes(t.Context())
	if err != nil || len(nodes) != 1 || !nodes[0].Ready {
		t.Errorf("nodes %v, %v", nodes, err)
	}
	images, err := c.Images(t.Context())
	if err != nil || len(images) != 1 || images[0] != "nginx" {
		t.Errorf("images %v, %v", images, err)
	}
	images, err = c.LoadImages(t.Context(), strings.NewReader("a tar"))
	if err != nil || loaded != "a tar" || images[0] != "busybox" {
		t.Errorf("loaded %q, %v, %v", loaded, images, err)
	}
}

func TestNobodyThereIsErrNotRunning(t *testing.T) {
	c := NewClient(filepath.Join(t.TempDir(), "none"))
	if _, err := c.Nodes(t.Context()); !errors.Is(err, ErrNotRunning) {
		t.Errorf("got %v", err)
	}
}

func TestTheSocketIsForItsOwnerAlone(t *testing.T) {
	_, socket := serve(t, Backend{})
	info, err := os.Stat(socket)
	if err != nil {
		t.Fatal(err)
	}
	if info.Mode().Perm() != 0o600 {
		t.Errorf("mode %v, want 0600", info.Mode().Perm())
	}
}

func TestPodAttachmentIsNotServedHere(t *testing.T) {
	c, _ := serve(t, Backend{})
	res, err := c.http.Post("http://minato/cni", "application/json", strings.NewReader("{}"))
	if err != nil {
		t.Fatal(err)
	}
	res.Body.Close()
	if res.StatusCode != http.StatusNotFound {
		t.Errorf("POST /cni answers %s: it enters paths as root and has a socket of its own", res.Status)
	}
}

func TestThePageReachesNothingElseOfTheControlSocket(t *testing.T) {
	asked := make(chan string, 1)
	c, _ := serve(t, Backend{
		Nodes: func(context.Context) ([]Node, error) { t.Error("a page listed the nodes"); return nil, nil },
		ChangeNode: func(context.Context, string, string, time.Duration) (string, error) {
			t.Error("a page changed a node")
			return "", nil
		},
		Dashboard: http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { asked <- r.URL.String() }),
	})
	for _, tt := range []struct{ method, path, want string }{
		{"GET", "/", "/"},
		{"GET", "/state?text=a%2Fb", "/state?text=a%2Fb"},
		{"GET", "/../nodes", "/nodes"},
		{"GET", "/%2e%2e/nodes", "/nodes"},
		{"GET", "/..%2fnodes", "/nodes"},
		{"GET", "//nodes", "/nodes"},
		{"POST", "/../nodes/node1/kill?grace=0s", ""},
		{"HEAD", "/", ""},
		{"DELETE", "/state", ""},
	} {
		t.Run(tt.method+" "+tt.path, func(t *testing.T) {
			answer := httptest.NewRecorder()
			c.DashboardHandler().ServeHTTP(answer, httptest.NewRequest(tt.method, tt.path, nil))
			if tt.want == "" {
				if answer.Code != http.StatusMethodNotAllowed {
					t.Errorf("answered %d, want 405", answer.Code)
				}
				return
			}
			if answer.Code != http.StatusOK {
				t.Fatalf("answered %d: %s", answer.Code, answer.Body)
			}
			if got := <-asked; got != tt.want {
				t.Errorf("the page was asked for %s, want %s", got, tt.want)
			}
		})
	}
}
