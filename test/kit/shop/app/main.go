// Command app is the program of every pod of the shop. It serves HTTP, and calls other Services once a second. Its
// responses never depend on these calls, so a fault does not spread.
//
//	PORT            the port to serve at
//	TLS_DIR         if set, the directory with tls.crt and tls.key
//	*_SERVICE_ADDR  a callee, as HOST:PORT
//
// Port 9090 serves /ready for the kubelet, and /calls with the result of the last call to each callee.
//
// "app behave BEHAVIOR" makes the running program misbehave, until "app behave normal" or the end of its pod.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"os/signal"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"
)

type behavior string

const (
	normal      behavior = "normal"
	serverError behavior = "5xx"
	hang        behavior = "hang"
	crash       behavior = "crash"
	unready     behavior = "unready"
)

// behaviorFile is in an emptyDir, so a container that was told to crash does so after each restart.
const behaviorFile = "/state/behavior"

// drainTime is how long a terminating pod goes on serving, so that all nodes can remove its endpoint first.
const drainTime = 5 * time.Second

func main() {
	var err error
	switch {
	case len(os.Args) == 1:
		err = serve()
	case len(os.Args) == 3 && os.Args[1] == "behave":
		err = setBehavior(behavior(os.Args[2]))
	default:
		err = errors.New("usage: app [behave BEHAVIOR]")
	}
	if err != nil {
		log.Fatal(err)
	}
}

func setBehavior(b behavior) error {
	known := []behavior{normal, serverError, hang, crash, unready}
	if !slices.Contains(known, b) {
		return fmt.Errorf("unknown behavior %q; choose from %q", b, known)
	}
	return os.WriteFile(behaviorFile, []byte(b), 0o644)
}

func currentBehavior() behavior {
	text, err := os.ReadFile(behaviorFile)
	if err != nil {
		return normal
	}
	return behavior(text)
}

func serve() error {
	if currentBehavior() == crash {
		return errors.New("told to crash")
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()

	listener, err := net.Listen("tcp", ":"+os.Getenv("PORT"))
	if err != nil {
		return err
	}
	server := &http.Server{Handler: http.HandlerFunc(respond)}
	failed := make(chan error)
	go func() {
		if dir := os.Getenv("TLS_DIR"); dir != "" {
			failed <- server.ServeTLS(listener, dir+"/tls.crt", dir+"/tls.key")
		} else {
			failed <- server.Serve(listener)
		}
	}()

	management := http.NewServeMux()
	management.HandleFunc("/ready", reportReadiness)
	management.Handle("/calls", startCalls(ctx))
	go func() { failed <- http.ListenAndServe(":9090", management) }()
	go func() { failed <- awaitCrash() }()

	select {
	case err := <-failed:
		return err
	case <-ctx.Done():
		time.Sleep(drainTime)
		return server.Shutdown(context.Background())
	}
}

func awaitCrash() error {
	for currentBehavior() != crash {
		time.Sleep(time.Second)
	}
	time.Sleep(time.Second) // "app behave" runs in this container, and must exit first
	return errors.New("told to crash")
}

func reportReadiness(w http.ResponseWriter, _ *http.Request) {
	if currentBehavior() == unready {
		w.WriteHeader(http.StatusServiceUnavailable)
	}
}

func respond(w http.ResponseWriter, r *http.Request) {
	switch currentBehavior() {
	case serverError:
		http.Error(w, "internal error", http.StatusInternalServerError)
		return
	case hang:
		io.Copy(io.Discard, r.Body) // until the body is read, the server does not notice that a client leaves
		<-r.Context().Done()
		return
	}

	switch r.URL.Path {
	case "/", "/recommendations":
		fmt.Fprintln(w, "ok")
	case "/slow": // gives a client the time to leave
		time.Sleep(300 * time.Millisecond)
		fmt.Fprintln(w, "ok")
	default:
		http.NotFound(w, r)
	}
}

// calls has the result of the last call to each callee, by its address: "ok", "pending" or an error.
type calls struct {
	mu      sync.Mutex
	results map[string]string
}

// startCalls calls each callee of the environment until ctx ends.
func startCalls(ctx context.Context) *calls {
	c := &calls{results: map[string]string{}}
	for _, variable := range os.Environ() {
		name, address, _ := strings.Cut(variable, "=")
		if strings.HasSuffix(name, "_SERVICE_ADDR") {
			c.record(address, "pending")
			go c.repeat(ctx, address)
		}
	}
	return c
}

func (c *calls) repeat(ctx context.Context, address string) {
	// Go has no DNS cache, so each new connection also looks up the name.
	client := &http.Client{Timeout: 2 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}
	for tick := time.Tick(time.Second); ctx.Err() == nil; <-tick {
		c.record(address, call(client, address))
	}
}

func call(client *http.Client, address string) (result string) {
	response, err := client.Get("http://" + address + "/")
	if err != nil {
		return err.Error()
	}
	defer response.Body.Close()

	if _, err := io.Copy(io.Discard, response.Body); err != nil {
		return err.Error()
	}
	if response.StatusCode != http.StatusOK {
		return response.Status
	}
	return "ok"
}

func (c *calls) record(address, result string) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.results[address] != result {
		log.Printf("call %s: %s", address, result)
	}
	c.results[address] = result
}

func (c *calls) ServeHTTP(w http.ResponseWriter, _ *http.Request) {
	c.mu.Lock()
	defer c.mu.Unlock()

	json.NewEncoder(w).Encode(c.results)
}
