// Package controlsocket is the control socket of a running instance: HTTP over a unix socket, used by the CLI. Package
// run provides the functions behind it, so this package knows neither plans nor appliers.
//
// There is no authentication: the file mode of the socket restricts access. The pods of a cluster have such a
// socket too; see ServeInContainer.
package controlsocket

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"strconv"
	"strings"
	"time"

	"minato/internal/sys/graceful"
)

// Node is one row of `minato node list`. `minato node exec` uses its Netns.
type Node struct {
	Name  string `json:"name"`
	Addr  string `json:"addr"`
	Netns string `json:"netns"` // path of the node's network namespace; empty for the host's
	Ready bool   `json:"ready"`
	// Condition describes a fault or a user's action: "stopped", "killed", "agent paused", "cut off".
	Condition string `json:"condition,omitempty"`
}

// ExitCodeHeader is the response header that tells the CLI which exit code to use.
const ExitCodeHeader = "X-Minato-Exit"

// Query holds the options of a request, named as on the command line.
type Query struct {
	Node          string // the node to ask about; empty: the first one
	From          string // explain: where the connection starts
	Protocol      string
	Namespace     string // explain: the namespace of svc/NAME, and of the client pod if From is empty
	Output        string // OutputText, OutputJSON or OutputYAML
	Selector      string // show and flows: only this Service
	Watch         bool   // status and flows: keep printing changes
	TerminalWidth int    // the columns of the client's terminal; 0 if it has none
	Verbose       bool   // print the full text instead of a summary
	Strict        bool   // explain: use a separate exit code if the result is uncertain
	L7            bool   // flows: also list HTTP requests and failed DNS names
}

// SelectNamespace makes a query of show select all Services of a namespace. It sets the selector too, because
// Namespace alone only completes the name of a Service.
func (q *Query) SelectNamespace(namespace string) {
	q.Namespace = namespace
	q.Selector = namespace + "/"
}

// SelectedNamespace returns the argument of SelectNamespace, if that was called. A selector such as "shop/" alone is
// just a Service whose name is missing.
func (q Query) SelectedNamespace() (namespace string, ok bool) {
	return q.Namespace, q.Namespace != "" && q.Selector == q.Namespace+"/"
}

// ShowParams returns the parameters of a request for a view of show.
func (q Query) ShowParams() url.Values {
	return url.Values{
		"node":      {q.Node},
		"namespace": {q.Namespace},
		"selector":  {q.Selector},
		"output":    {q.Output},
		"width":     {strconv.Itoa(q.TerminalWidth)},
		"verbose":   {strconv.FormatBool(q.Verbose)},
	}
}

// The output formats. Text is a table or plain lines.
const (
	OutputText = "text"
	OutputJSON = "json"
	OutputYAML = "yaml"
)

// Backend holds the functions of a running instance. Each may be called at any time and concurrently.
type Backend struct {
	Status func(ctx context.Context, q Query, w io.Writer) (exit int, err error)
	Nodes  func(ctx context.Context) ([]Node, error)
	// ChangeNode stops, kills or starts a node, or pauses its agent, and describes the result. grace applies to stop.
	ChangeNode func(ctx context.Context, verb, node string, grace time.Duration) (string, error)
	Show       func(ctx context.Context, what string, q Query, w io.Writer) error
	Diff       func(ctx context.Context, q Query, w io.Writer) (exit int, err error)
	Flows      func(ctx context.Context, q Query, w io.Writer) error
	Explain    func(ctx context.Context, dest string, q Query, w io.Writer) (exit int, err error)
	// Observed writes the recent HTTP requests and failed DNS names as JSON. They are as private as Flows. It may be nil.
	Observed func(ctx context.Context, w io.Writer) error
	// Check lists the broken Services and Ingresses in Query.Namespace, or in all namespaces if that is empty.
	Check       func(ctx context.Context, q Query, w io.Writer) (exit int, err error)
	ServiceURLs func(ctx context.Context, namespace, name string) (urls []string, err error)
	// Probe is like Explain, but also opens a real connection, and reports its progress to notify. It may write a
	// result and still return an error.
	Probe func(ctx context.Context, dest string, q Query, notify func(string), w io.Writer) (exit int, err error)
	// ServiceNames lists the names of a namespace's Services.
	ServiceNames func(ctx context.Context, namespace string) []string
	Images       func(ctx context.Context) ([]string, error)
	LoadImages   func(ctx context.Context, r io.Reader) ([]string, error)
	// RemoveImage removes an image, and returns the names that were removed. With force, it also removes an image in use.
	RemoveImage func(ctx context.Context, name string, force bool) ([]string, error)
	Backup      func(ctx context.Context, w io.Writer) error
	Dashboard   http.Handler // serves the paths below /dashboard
	// PausePodSync stops the kubelets from syncing pods, calls onPaused, and blocks until ctx is canceled.
	PausePodSync func(ctx context.Context, onPaused func())
	// Inspect reads one piece of state from the agent's node. It serves clients that run explain and doctor on their own
	// side. It may be nil.
	Inspect func(ctx context.Context, what string, v url.Values, w io.Writer) error
}

// To reach the control socket of a pod, a client executes PodBinary with PodFlag in the pod's container. That process
// connects to the socket, writes PipeGreeting, and then relays between the socket and its stdin and stdout.
const (
	PodBinary    = "/minato-agent"
	PodFlag      = "control"
	PipeGreeting = "minato control 1\n"
)

// ErrNotFound marks an error which means that the requested object does not exist.
var ErrNotFound = errors.New("not found")

// Listen opens the control socket at path. Only the user uid can use it.
func Listen(path string, uid int) (net.Listener, error) {
	if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, fmt.Errorf("clear the control socket: %w", err)
	}

	l, err := net.Listen("unix", path)
	if err != nil {
		return nil, fmt.Errorf("open the control socket: %w", err)
	}

	if err := errors.Join(os.Chmod(path, 0o600), os.Chown(path, uid, -1)); err != nil {
		l.Close()
		return nil, fmt.Errorf("give the control socket to its user: %w", err)
	}
	return l, nil
}

// Serve answers requests on the control socket until ctx ends, then waits for those in progress.
func Serve(ctx context.Context, l net.Listener, b Backend) error {
	return serveRoutes(ctx, l, b.routes())
}

func serveRoutes(ctx context.Context, l net.Listener, routes http.Handler) error {
	const grace = 2 * time.Second
	srv := &http.Server{Handler: routes, ReadHeaderTimeout: 10 * time.Second}
	if err := graceful.ServeUntilDone(ctx, srv, l, grace); err != nil {
		return fmt.Errorf("serve the control socket: %w", err)
	}
	return nil
}

// ObservedPath is the path of Backend.Observed.
const ObservedPath = "/observed"

// commonReadOnlyRoutes returns the read-only routes that both an instance and an agent pod serve.
func (b Backend) commonReadOnlyRoutes() *http.ServeMux {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /status", bufferedHandler(func(r *http.Request, q Query, w io.Writer) (int, error) {
		return b.Status(r.Context(), q, w)
	}))

	mux.HandleFunc("GET /show/{what}", bufferedHandler(func(r *http.Request, q Query, w io.Writer) (int, error) {
		return 0, b.Show(r.Context(), r.PathValue("what"), q, w)
	}))

	mux.HandleFunc("GET /diff", bufferedHandler(func(r *http.Request, q Query, w io.Writer) (int, error) {
		return b.Diff(r.Context(), q, w)
	}))

	// The list of flows may be long, so it is not buffered.
	mux.HandleFunc("GET /flows", streamingHandler(func(r *http.Request, q Query, w io.Writer) (int, error) {
		return 0, b.Flows(r.Context(), q, w)
	}))

	if b.Observed != nil {
		mux.HandleFunc("GET "+ObservedPath, bufferedHandler(func(r *http.Request, _ Query, w io.Writer) (int, error) {
			return 0, b.Observed(r.Context(), w)
		}))
	}

	if b.Inspect != nil {
		mux.HandleFunc("GET /inspect/{what}", bufferedHandler(func(r *http.Request, _ Query, w io.Writer) (int, error) {
			return 0, b.Inspect(r.Context(), r.PathValue("what"), r.URL.Query(), w)
		}))
	}
	return mux
}

// APIPath is the path below which the Kubernetes API of an instance serves Backend.ReadOnlyMux.
const APIPath = "/minato"

// ReadOnlyMux returns the routes for the dashboard, status, show, diff and flows. The caller must authorize the
// requests.
func (b Backend) ReadOnlyMux() *http.ServeMux {
	mux := b.commonReadOnlyRoutes()
	mux.HandleFunc("GET /nodes", jsonHandler(func(r *http.Request) (any, error) { return b.Nodes(r.Context()) }))
	if b.Dashboard != nil {
		mux.Handle("GET /dashboard/", http.StripPrefix("/dashboard", b.Dashboard))
	}
	return mux
}

// routes returns all routes of an instance's control socket, including those that change something.
func (b Backend) routes() http.Handler {
	mux := withProfiles(b.ReadOnlyMux())
	mux.HandleFunc("GET /explain", bufferedHandler(func(r *http.Request, q Query, w io.Writer) (int, error) {
		return b.Explain(r.Context(), r.URL.Query().Get("dest"), q, w)
	}))

	mux.HandleFunc("GET /check", bufferedHandler(func(r *http.Request, q Query, w io.Writer) (int, error) {
		return b.Check(r.Context(), q, w)
	}))

	mux.HandleFunc("POST /probe", b.serveProbe)
	mux.HandleFunc("POST /hold", b.servePause)
	mux.HandleFunc("POST /nodes/{node}/{verb}", jsonHandler(func(r *http.Request) (any, error) {
		grace, err := time.ParseDuration(r.URL.Query().Get("grace"))
		if err != nil {
			return nil, fmt.Errorf("read the parameter grace: %w", err)
		}
		return b.ChangeNode(r.Context(), r.PathValue("verb"), r.PathValue("node"), grace)
	}))

	mux.HandleFunc("GET /services/{namespace}/{name}", jsonHandler(func(r *http.Request) (any, error) {
		return b.ServiceURLs(r.Context(), r.PathValue("namespace"), r.PathValue("name"))
	}))

	mux.HandleFunc("GET /services/{namespace}", jsonHandler(func(r *http.Request) (any, error) {
		return b.ServiceNames(r.Context(), r.PathValue("namespace")), nil
	}))

	mux.HandleFunc("GET /images", jsonHandler(func(r *http.Request) (any, error) { return b.Images(r.Context()) }))
	mux.HandleFunc("POST /images",
		jsonHandler(func(r *http.Request) (any, error) { return b.LoadImages(r.Context(), r.Body) }))
	mux.HandleFunc("DELETE /images", jsonHandler(func(r *http.Request) (any, error) {
		return b.RemoveImage(r.Context(), r.URL.Query().Get("name"), r.URL.Query().Get("force") == "true")
	}))

	mux.HandleFunc("GET /backup", func(w http.ResponseWriter, r *http.Request) {
		if err := b.Backup(r.Context(), w); err != nil {
			panic(http.ErrAbortHandler) // so that the client notices the incomplete backup
		}
	})
	return mux
}

func parseQuery(r *http.Request) Query {
	v := r.URL.Query()
	width, _ := strconv.Atoi(v.Get("width")) // absent: 0
	return Query{
		Node:          v.Get("node"),
		From:          v.Get("from"),
		Protocol:      v.Get("protocol"),
		Namespace:     v.Get("namespace"),
		Output:        cmp.Or(v.Get("output"), OutputText),
		Selector:      v.Get("selector"),
		Watch:         v.Get("watch") == "true",
		TerminalWidth: width,
		Verbose:       v.Get("verbose") == "true",
		Strict:        v.Get("strict") == "true",
		L7:            v.Get("l7") == "true",
	}
}

// outputFunc writes the output of a command, and returns its exit code.
type outputFunc func(r *http.Request, q Query, w io.Writer) (exit int, err error)

// streamingHandler sends the output of f while f writes it, without the exit code. With Query.Watch, it flushes each
// write.
func streamingHandler(f outputFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		q := parseQuery(r)
		out := io.Writer(w)
		if q.Watch {
			out = flushWriter{w, http.NewResponseController(w)}
		}
		if _, err := f(r, q, out); err != nil {
			writeError(w, err)
		}
	}
}

// bufferedHandler sends the output of f after f has returned, because the exit code goes into a header. With
// Query.Watch, it streams instead.
func bufferedHandler(f outputFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		q := parseQuery(r)
		if q.Watch {
			streamingHandler(f)(w, r)
			return
		}

		var out bytes.Buffer
		exit, err := f(r, q, &out)
		if err != nil {
			writeError(w, err)
			return
		}

		w.Header().Set(ExitCodeHeader, strconv.Itoa(exit))
		_, _ = out.WriteTo(w) // an error means that the client has gone
	}
}

// jsonHandler serves the result of f as JSON.
func jsonHandler(f func(*http.Request) (any, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		v, err := f(r)
		if err != nil {
			writeError(w, err)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(v) // an error means that the client has gone
	}
}

// writeError responds with an error. It cannot change the status code once the response has begun.
func writeError(w http.ResponseWriter, err error) {
	code := http.StatusInternalServerError
	if errors.Is(err, ErrNotFound) {
		code = http.StatusNotFound
	}
	http.Error(w, strings.TrimSuffix(err.Error(), ": "+ErrNotFound.Error()), code) // drop ": not found"; the 404 says that
}

// flushWriter flushes the HTTP response after every write.
type flushWriter struct {
	io.Writer
	response *http.ResponseController
}

func (f flushWriter) Write(p []byte) (int, error) {
	n, err := f.Writer.Write(p)
	return n, errors.Join(err, f.response.Flush())
}
