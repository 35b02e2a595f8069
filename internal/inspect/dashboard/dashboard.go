// Package dashboard is the web page of `minato dashboard`. It shows a live map of who connects to whom, lists nodes,
// Services, Ingresses and backends with the broken ones first, and draws the way of a connection between any two.
//
// The page consists of plain files without a build step, and works offline. Its data is a State, made from a snapshot,
// the status and the findings of check.Run. Explanations come from package explain too.
//
// The package changes nothing, opens no port and does not authenticate: the control socket and `minato dashboard` do.
//
//	dashboard.go  answers the page's requests
//	state.go      makes the State, with ingress.go, gateway.go, readiness.go and health.go (what is broken)
//	traffic.go    records who connects to whom, with clients.go (the workload behind an address)
//	graph.go      joins these connections with those that the objects declare
//	calls.go      adds those that the settings of workloads name
//	map.go        chooses the part of the graph that a page gets
//	pods.go       finds the pods that can be sources
//	path.go        turns an explanation into the steps that the page draws
//	cluster.go    follows a cluster through its API, with agents.go (minato's pods there)
//	throttle.go     keeps expensive reads rare
package dashboard

import (
	"bytes"
	"cmp"
	"context"
	"embed"
	"encoding/json"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"minato/internal/apply/status"
	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/check"
	"minato/internal/inspect/explain/printer"
	"minato/internal/model"
	"minato/internal/sys/controlsocket"
	"minato/internal/sys/wake"
	"minato/internal/text/layout"
)

//go:embed page
var files embed.FS

// Source provides the newest snapshot. source.Builder is one.
type Source interface {
	Current() *model.Snapshot
	Subscribe() (changed <-chan struct{}, cancel func())
}

// Config is the configuration of the page. Instance, Source, Explain, Check and Pods are required.
type Config struct {
	Instance string
	Source   Source
	// Explain explains a connection. The page shows the text of an error.
	Explain func(context.Context, explain.Query) (explain.Result, error)
	// Check checks all Services and Ingresses. It is called only while a page is open, and never twice at a time.
	Check func(context.Context) (check.Report, error)
	Pods  func(context.Context) ([]model.Pod, error)
	// Flows prints the output of `minato flows`. It is called like Check. Without it, the map has only what the objects
	// declare.
	Flows func(context.Context, controlsocket.Query, io.Writer) error

	NodeLocalServices map[model.ServiceName]bool // Services that every node answers itself
	Board             *status.Board              // the status of `minato up`

	// The following fields are for a cluster that is read through a kubeconfig; see NewClusterConfig.

	Refresh func(context.Context) // brings Source and Outage up to date; it is called while a page is open
	Outage  func() error          // returns an error while the API does not answer
	// AgentStatus asks the pods of minato for their status. It is called like Check.
	AgentStatus func(context.Context) (AgentStatus, error)
}

func (c Config) isRemote() bool { return c.Outage != nil }

// Explanation is the explanation of a connection.
type Explanation struct {
	Verdict        string   `json:"verdict"`
	Doubtful       bool     `json:"doubtful,omitempty"` // it is delivered, but may fail all the same
	Unknown        string   `json:"unknown,omitempty"`  // what could change the verdict, and how to find out
	Cause          string   `json:"cause,omitempty"`    // of a failure or a doubt
	Fix            string   `json:"cure,omitempty"`
	Text           string   `json:"text"`
	Service        string   `json:"service,omitempty"`        // "namespace/name"
	BackendService string   `json:"backendService,omitempty"` // Service, or the one behind the path of an Ingress
	Addrs          []string `json:"addrs"`                    // proxies and backends that may receive the connection
	Path           []Step   `json:"way"`
	Advice         []string `json:"advice,omitempty"`
	NotChecked     []string `json:"notChecked,omitempty"`
}

const (
	minUpdateInterval = 250 * time.Millisecond // the shortest time between two updates of a page
	pollInterval      = time.Second            // for changes that make no new snapshot
	// checkInterval is the time after which an unchanged snapshot is checked again, because findings also depend on
	// pods, their sockets and NetworkPolicies.
	checkInterval  = 30 * time.Second
	agentsInterval = 15 * time.Second
	// flowsInterval is the time between two lists of an instance's connections. Agents are asked at agentsInterval.
	flowsInterval = 3 * time.Second
)

// server answers the requests of all open pages.
type server struct {
	Config
	findings throttledReader[findings]
	agents   throttledReader[AgentStatus]
	traffic  throttledReader[traffic]
	recorder recorder
}

// Handler serves the page's files, the current state (/state), its changes (/events), the pods that can be sources
// (/pods), and explanations (/explain).
func Handler(c Config) http.Handler {
	page, err := fs.Sub(files, "page")
	if err != nil {
		panic(err) // the folder is embedded
	}

	s := &server{Config: c}
	s.findings.read = s.runCheck
	s.findings.maxAge = checkInterval
	s.agents.read = c.AgentStatus
	s.agents.maxAge = agentsInterval
	s.recorder.Config, s.recorder.onAllowed = c, func() { s.findings.stale.Store(true) }
	s.traffic.read = s.recorder.readTraffic
	s.traffic.maxAge = flowsInterval
	if c.isRemote() {
		s.traffic.maxAge = agentsInterval
	}

	mux := http.NewServeMux()
	mux.Handle("GET /", http.FileServerFS(page))
	mux.HandleFunc("GET /state", s.serveState)
	mux.HandleFunc("GET /events", s.serveEvents)
	mux.HandleFunc("GET /pods", s.servePods)
	mux.HandleFunc("GET /explain", s.serveExplain)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Security-Policy", "default-src 'self'; frame-ancestors 'none'; base-uri 'none'; "+
			"form-action 'none'; require-trusted-types-for 'script'")
		w.Header().Set("Referrer-Policy", "no-referrer") // the page's address contains its token
		w.Header().Set("X-Content-Type-Options", "nosniff")
		w.Header().Set("Cache-Control", "no-store")
		if strings.HasSuffix(r.URL.Path, ".js") { // on Windows, the registry may name a type that browsers refuse
			w.Header().Set("Content-Type", "text/javascript; charset=utf-8")
		}
		mux.ServeHTTP(w, r)
	})
}

// refreshers returns the slow reads that a State depends on.
func (s *server) refreshers() (refreshers []func(context.Context)) {
	if s.Refresh != nil {
		refreshers = append(refreshers, s.Refresh)
	}
	refreshers = append(refreshers, func(ctx context.Context) { s.findings.refresh(ctx, s.Source.Current().Revision) })
	if s.AgentStatus != nil {
		refreshers = append(refreshers, func(ctx context.Context) { s.agents.refresh(ctx, 0) })
	}
	if s.Flows != nil {
		refreshers = append(refreshers, func(ctx context.Context) { s.traffic.refresh(ctx, 0) })
	}
	return refreshers
}

// FilterNamespace returns a page that lists one namespace, or all if namespace is empty. It is a filter and no
// protection: explanations still cover the whole cluster.
func FilterNamespace(namespace string, page http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r = r.Clone(r.Context())
		q := r.URL.Query()
		q.Set("only", namespace)
		r.URL.RawQuery = q.Encode()
		page.ServeHTTP(w, r)
	})
}

// filter selects what a page lists.
type filter struct {
	fixedNamespace string // the namespace of the command line; empty: all
	namespace      string // only, or else the one that the page has chosen
	text           string // in lower case
}

func parseFilter(r *http.Request) filter {
	q := r.URL.Query()
	return filter{q.Get("only"), cmp.Or(q.Get("only"), q.Get("in")), strings.ToLower(strings.TrimSpace(q.Get("text")))}
}

func (f filter) includesNamespace(namespace string) bool {
	return f.namespace == "" || namespace == f.namespace
}

func (s *server) serveState(w http.ResponseWriter, r *http.Request) {
	for _, refresh := range s.refreshers() {
		refresh(r.Context())
	}
	writeJSON(w, s.buildState(parseFilter(r)))
}

func writeJSON[T any](w http.ResponseWriter, value T) {
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(value) // an error means that the client has gone
}

// serveEvents sends every change of the state as a server-sent event (HTML, section 9.2), until the client disconnects. The
// slow reads run beside it, so they delay no update.
func (s *server) serveEvents(w http.ResponseWriter, r *http.Request) {
	changed, unsubscribe := s.Source.Subscribe()
	defer unsubscribe()

	ctx, cancel := context.WithCancel(r.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()

	refreshed := wake.New()
	work := s.refreshers()
	if s.Flows != nil && !s.isRemote() { // agents would send every connection of the cluster through its API server
		work = append(work, s.recorder.watchNewFlows)
	}

	for _, refresh := range work {
		wg.Go(func() {
			for open := true; open; open = wake.Sleep(ctx, pollInterval) == nil {
				refresh(ctx)
				refreshed.Notify()
			}
		})
	}

	w.Header().Set("Content-Type", "text/event-stream")
	var lastSent []byte
	for open := true; open; open = wake.Sleep(ctx, minUpdateInterval) == nil {
		stateJSON, err := json.Marshal(s.buildState(parseFilter(r)))
		if err != nil {
			panic(err) // cannot happen: strings, numbers and addresses only
		}

		if !bytes.Equal(stateJSON, lastSent) {
			if _, err := fmt.Fprintf(w, "data: %s\n\n", stateJSON); err != nil || http.NewResponseController(w).Flush() != nil {
				return
			}
			lastSent = stateJSON
		}

		select {
		case <-ctx.Done():
		case <-changed:
		case <-refreshed:
		case <-time.After(pollInterval):
		}
	}
}

func (s *server) servePods(w http.ResponseWriter, r *http.Request) {
	pods, err := s.Pods(r.Context())
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadGateway)
		return
	}
	writeJSON(w, listClientPods(s.Source.Current(), pods, parseFilter(r)))
}

func (s *server) serveExplain(w http.ResponseWriter, r *http.Request) {
	q := r.URL.Query()
	result, err := s.Explain(r.Context(),
		explain.Query{
			To:        q.Get("to"),
			From:      q.Get("from"),
			Protocol:  q.Get("protocol"),
			Namespace: cmp.Or(q.Get("namespace"), parseFilter(r).namespace),
		})

	var text strings.Builder
	if err == nil {
		err = printer.WriteResult(&text, result, layout.Layout{})
	}
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}

	explanation := Explanation{
		Verdict:        string(result.Verdict),
		Text:           text.String(),
		Service:        result.Service,
		BackendService: result.Service,
		Addrs:          []string{},
		Path:           buildPath(result, s.Source.Current()),
		Cause:          result.Cause,
		Fix:            result.Fix,
		NotChecked:     result.NotChecked.Texts(),
		Doubtful:       result.Doubt != "",
		Unknown:        result.Unknown.String(),
		Advice: slices.DeleteFunc(slices.Clone(result.Advice), func(line string) bool { // these are shown first
			return line == result.Cause || line == result.Fix || line == result.Cause+": "+result.Fix
		}),
	}

	reached := result.Backends
	if result.HTTP != nil {
		explanation.BackendService, reached = result.HTTP.Service, slices.Concat(reached, result.HTTP.Backends)
	}

	for _, b := range reached {
		if b.Verdict == explain.Delivered {
			explanation.Addrs = append(explanation.Addrs, b.Addr.Addr().String())
		}
	}
	writeJSON(w, explanation)
}
