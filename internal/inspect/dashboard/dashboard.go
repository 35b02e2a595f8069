// Package dashboard is the web page of `minato dashboard`. It lists what is failing now, with causes and fixes. It also
// shows a live map of the connections between workloads, lists the objects, and draws the path of any connection.
//
// The page consists of plain files without a build step, and works offline. Its data is a State, built from a snapshot,
// the component status and the findings of check.Run. Explanations come from package explain.
//
// The package is read-only and opens no port. Authentication is left to the control socket and `minato dashboard`.
//
//	dashboard.go      serves the page's requests
//	state.go          builds the State, with ingress.go, gateway.go, readiness.go and health.go (findings)
//	traffic.go        records observed connections as links (link.go), with clients.go (maps addresses to workloads)
//	activity.go       records observed requests and failed names
//	history.go        computes rates, and decides when failures in the traffic are a problem
//	attendance.go     knows since when a page has been open
//	graph.go          builds the graph that Services, Ingresses and routes declare
//	graph_traffic.go  adds the recorded traffic to the graph
//	calls.go          adds the connections found in the configuration of workloads
//	problem.go        collects the problems, from which the headline, the list and the map take their verdicts
//	watched.go        says what the problems are based on
//	map.go            selects the part of the graph that is sent to a page
//	pods.go           finds the pods that can be sources
//	path.go           turns an explanation into the steps that the page draws
//	cluster.go        watches a cluster through its API, with agents.go (the status of minato's pods)
//	throttle.go       rate-limits expensive reads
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
	"minato/internal/model/observed"
	"minato/internal/sys/controlsocket"
	"minato/internal/sys/wake"
	"minato/internal/text/layout"
)

//go:embed page
var pageFiles embed.FS

// Source provides the newest snapshot. source.Builder is one.
type Source interface {
	Current() *model.Snapshot
	Subscribe() (changed <-chan struct{}, cancel func())
}

// Config is the configuration of the page. Instance, Source, Explain, Check and Pods are required.
type Config struct {
	Instance string
	Source   Source
	// Explain explains a connection. If it returns an error, the page shows the error's text.
	Explain func(context.Context, explain.Query) (explain.Result, error)
	// Check checks all Services and Ingresses. It is called only while a page is open, and never twice at a time.
	Check func(context.Context) (check.Report, error)
	Pods  func(context.Context) ([]model.Pod, error)
	// Flows prints the output of `minato flows`. It is called only while a page is open. If it is nil, the map shows no
	// live traffic, only the connections derived from Services, Ingresses and routes.
	Flows func(context.Context, controlsocket.Query, io.Writer) error
	// Observe returns the recent requests and failed names. It is called only while a page is open, and may be nil.
	Observe func(context.Context) (observed.Reports, error)

	NodeLocalServices map[model.ServiceName]bool // Services that each node serves locally, without endpoints
	Board             *status.Board              // the status of `minato up`
	SilentNodes       func() []string            // the nodes of `minato up` whose heartbeats have stopped

	// The following fields are for a cluster that is read through a kubeconfig; see NewClusterConfig.

	Refresh func(context.Context) // brings Source and Outage up to date; it is called while a page is open
	Outage  func() error          // returns an error while the API does not answer
	// AgentStatus asks minato's pods for their status. It is called only while a page is open, and never concurrently.
	AgentStatus func(context.Context) (AgentStatus, error)
}

// isRemote reports whether the cluster is read through a kubeconfig.
func (c Config) isRemote() bool { return c.Outage != nil }

// Explanation is the response of /explain: where a connection goes, and why.
type Explanation struct {
	Verdict            string `json:"verdict"`
	IsDoubtful         bool   `json:"doubtful,omitempty"` // the connection is delivered, but may still fail
	MissingInformation string `json:"unknown,omitempty"`  // missing information that could change the verdict
	Cause              string `json:"cause,omitempty"`    // why the connection fails or is doubtful
	Fix                string `json:"cure,omitempty"`
	Text               string `json:"text"`
	Service            string `json:"service,omitempty"` // "namespace/name"
	// for an HTTP route, its backend Service; otherwise Service
	BackendService string   `json:"backendService,omitempty"`
	Addrs          []string `json:"addrs"` // proxies and backends that may receive the connection
	Path           []Step   `json:"way"`
	Advice         []string `json:"advice,omitempty"`
	NotChecked     []string `json:"notChecked,omitempty"`
}

const (
	minUpdateInterval = 250 * time.Millisecond // the shortest time between two updates of a page
	pollInterval      = time.Second            // how often to look for changes that produce no new snapshot
	// checkInterval is the time after which an unchanged snapshot is checked again, because findings also depend on
	// pods, their sockets and NetworkPolicies.
	checkInterval = 20 * time.Second

	// These say how often traffic is read. In a cluster, each reading is a request to each of minato's pods.
	localPollInterval        = 3 * time.Second
	clusterPollInterval      = 5 * time.Second
	largeClusterPollInterval = 15 * time.Second
	largeClusterNodes        = 20
)

// trafficPollInterval returns how often the traffic and the status of minato's pods are read.
func (c Config) trafficPollInterval() time.Duration {
	switch {
	case !c.isRemote():
		return localPollInterval
	case len(slices.Collect(c.Source.Current().Nodes())) > largeClusterNodes:
		return largeClusterPollInterval
	}
	return clusterPollInterval
}

type server struct {
	Config
	findings    throttledReader[findings]
	agentStatus throttledReader[AgentStatus]
	traffic     throttledReader[traffic]
	activity    throttledReader[activity]
	recorder    recorder
	attendance  attendance
	onsets      onsets
}

// Handler serves the page's files and its API: the current state (/state), a stream of changes (/events), the pods from
// which a connection can be explained (/pods), and explanations (/explain).
func Handler(c Config) http.Handler {
	page, err := fs.Sub(pageFiles, "page")
	if err != nil {
		panic(err) // cannot happen: the directory is embedded in the binary
	}

	s := &server{Config: c}
	s.findings.read = s.runCheck
	s.findings.maxAge = checkInterval
	s.agentStatus.read = c.AgentStatus
	s.agentStatus.maxAge = c.trafficPollInterval()
	s.recorder.Config = c
	s.recorder.clock.attendance = &s.attendance
	s.recorder.onDenialResolved = func() { s.findings.isStale.Store(true) }
	s.traffic.read = s.recorder.readTraffic
	s.traffic.maxAge = c.trafficPollInterval()
	s.activity.read = (&activityRecorder{Config: c, clock: readingClock{attendance: &s.attendance}}).readActivity
	s.activity.maxAge = c.trafficPollInterval()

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
		if strings.HasSuffix(r.URL.Path, ".js") { // Go takes MIME types from the Windows registry, which may be wrong
			w.Header().Set("Content-Type", "text/javascript; charset=utf-8")
		}
		mux.ServeHTTP(w, r)
	})
}

// refreshers returns one function for each slow source of the State. Calling the function updates the source's data.
func (s *server) refreshers() (refreshers []func(context.Context)) {
	if s.Refresh != nil {
		refreshers = append(refreshers, s.Refresh)
	}
	refreshers = append(refreshers, func(ctx context.Context) { s.findings.refresh(ctx, s.Source.Current().Revision) })
	if s.AgentStatus != nil {
		refreshers = append(refreshers, func(ctx context.Context) { s.agentStatus.refresh(ctx, 0) })
	}
	if s.Flows != nil {
		refreshers = append(refreshers, func(ctx context.Context) { s.traffic.refresh(ctx, 0) })
	}
	if s.Observe != nil {
		refreshers = append(refreshers, func(ctx context.Context) { s.activity.refresh(ctx, 0) })
	}
	return refreshers
}

// FilterNamespace restricts a dashboard handler to listing one namespace, or all if namespace is empty. This is not
// access control: explanations still cover the whole cluster.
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
	fixedNamespace string // set on the command line; empty means all
	namespace      string // fixedNamespace if set, otherwise the one chosen on the page
	text           string // search text, in lower case
	focus          string // if set, the map has only the Box with this ID and its neighbors
}

func parseFilter(r *http.Request) filter {
	q := r.URL.Query()
	return filter{
		fixedNamespace: q.Get("only"),
		namespace:      cmp.Or(q.Get("only"), q.Get("in")),
		text:           strings.ToLower(strings.TrimSpace(q.Get("text"))),
		focus:          q.Get("focus"),
	}
}

func (f filter) includesNamespace(namespace string) bool {
	return f.namespace == "" || namespace == f.namespace
}

func (s *server) serveState(w http.ResponseWriter, r *http.Request) {
	s.attendance.markPresent()
	for _, refresh := range s.refreshers() {
		refresh(r.Context())
	}
	writeJSON(w, s.buildState(parseFilter(r)))
}

func writeJSON[T any](w http.ResponseWriter, value T) {
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(value) // an error means that the client has gone
}

// serveEvents streams every change of the state as a server-sent event (HTML, section 9.2) until the client
// disconnects. The slow reads run in their own goroutines, so they do not delay updates.
func (s *server) serveEvents(w http.ResponseWriter, r *http.Request) {
	s.attendance.markPresent()
	changed, unsubscribe := s.Source.Subscribe()
	defer unsubscribe()

	ctx, cancel := context.WithCancel(r.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()

	refreshed := wake.New()
	work := s.refreshers()
	// Watch for new connections only with `minato up`. In a remote cluster, the agents would have to report every
	// connection through the API server.
	if s.Flows != nil && !s.isRemote() {
		work = append(work, s.recorder.watchNewFlows)
	}

	for _, refresh := range work {
		wg.Go(func() {
			for {
				refresh(ctx)
				refreshed.Notify()
				if wake.Sleep(ctx, pollInterval) != nil {
					return
				}
			}
		})
	}

	w.Header().Set("Content-Type", "text/event-stream")
	var lastSent []byte
	for {
		s.attendance.markPresent()
		stateJSON, err := json.Marshal(s.buildState(parseFilter(r)))
		if err != nil {
			panic(err) // cannot happen: a State holds only strings, numbers and addresses
		}

		if !bytes.Equal(stateJSON, lastSent) {
			if _, err := fmt.Fprintf(w, "data: %s\n\n", stateJSON); err != nil {
				return
			}
			if err := http.NewResponseController(w).Flush(); err != nil {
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

		if wake.Sleep(ctx, minUpdateInterval) != nil {
			return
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
		err = printer.WriteResult(&text, result, layout.Layout{Verbose: true})
	}
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}

	explanation := Explanation{
		Verdict:            string(result.Verdict),
		Text:               text.String(),
		Service:            result.Service,
		BackendService:     result.Service,
		Addrs:              []string{},
		Path:               buildPath(result, s.Source.Current()),
		Cause:              result.Cause,
		Fix:                result.Fix,
		NotChecked:         result.NotChecked.Texts(),
		IsDoubtful:         result.Doubt != "",
		MissingInformation: result.MissingFact.String(),
		// Drop the advice that repeats Cause or Fix, because the page shows those first.
		Advice: slices.DeleteFunc(slices.Clone(result.Advice), func(line string) bool {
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
