package leader

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	coordinationv1 "k8s.io/api/coordination/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"

	"minato/internal/model"
)

// leaseAPI is an API that has room for one Lease.
type leaseAPI struct {
	mu        sync.Mutex
	requests  int
	version   int
	forbidden []string // methods
	lease     *coordinationv1.Lease
}

func (l *leaseAPI) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.requests++
	if slices.Contains(l.forbidden, r.Method) {
		http.Error(w, "", http.StatusForbidden)
		return
	}
	if r.Method == http.MethodGet {
		if l.lease == nil {
			http.Error(w, "", http.StatusNotFound)
			return
		}
	} else {
		var next coordinationv1.Lease
		if json.NewDecoder(r.Body).Decode(&next) != nil {
			http.Error(w, "", http.StatusBadRequest)
			return
		}
		if l.version > 0 && next.ResourceVersion != strconv.Itoa(l.version) {
			http.Error(w, "", http.StatusConflict)
			return
		}
		l.version++
		next.ResourceVersion = strconv.Itoa(l.version)
		l.lease = &next
	}
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(l.lease)
}

// link connects an agent to the API. While it is cut, requests get no answer, until the connection counts as dead.
type link struct {
	api http.Handler
	cut atomic.Bool
}

func (l *link) RoundTrip(r *http.Request) (*http.Response, error) {
	if l.cut.Load() {
		select {
		case <-r.Context().Done():
		case <-time.After(15 * time.Second):
		}
		return nil, errors.New("no answer")
	}
	w := httptest.NewRecorder()
	l.api.ServeHTTP(w, r)
	return w.Result(), nil
}

// voters are agents that stand for election.
type voters struct {
	t       *testing.T
	nodes   atomic.Int32 // that stand
	aside   sync.Map     // names of those that do not stand
	api     leaseAPI
	working atomic.Int32
	leaders chan string // an agent that begins to work
}

// join starts an agent. end returns when it has ended.
func (v *voters) join(name string) (l *link, end func()) {
	l = &link{api: &v.api}
	client, err := kubernetes.NewForConfig(&rest.Config{Host: "http://api", Transport: l, QPS: -1,
		ContentConfig: rest.ContentConfig{ContentType: "application/json"}})
	if err != nil {
		v.t.Fatal(err)
	}
	lead := func(ctx context.Context) {
		if v.working.Add(1) > 1 {
			v.t.Errorf("%s works beside another agent", name)
		}
		v.leaders <- name
		<-ctx.Done()
		v.working.Add(-1)
	}
	ctx, cancel := context.WithCancel(v.t.Context())
	ended := make(chan error, 1)
	election := Election{Client: client, Lease: model.ObjectName{Namespace: "kube-system", Name: "minato"}, Identity: name,
		CandidateCount: func() int {
			if _, aside := v.aside.Load(name); aside {
				return 0
			}
			return max(int(v.nodes.Load()), 1)
		}}
	go func() { ended <- election.Run(ctx, lead) }()
	return l, sync.OnceFunc(func() {
		cancel()
		if err := <-ended; err != nil {
			v.t.Errorf("%s ended: %v", name, err)
		}
	})
}

// The clock of these tests is synctest's, so no time passes in them.

func TestOneAgentLeadsAndAnotherFollowsWhenItEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := &voters{t: t, leaders: make(chan string, 9)}
		ends := map[string]func(){}
		for _, name := range []string{"one", "two", "three"} {
			_, ends[name] = v.join(name)
		}
		for leader := <-v.leaders; ; {
			synctest.Sleep(time.Hour)
			if len(v.leaders) > 0 {
				t.Fatalf("%s leads although %s has not ended", <-v.leaders, leader)
			}
			ended := time.Now()
			ends[leader]()
			delete(ends, leader)
			if len(ends) == 0 {
				return
			}
			leader = <-v.leaders
			if took := time.Since(ended); took > 3*retryPeriod {
				t.Errorf("nobody led for %s before %s", took, leader)
			}
		}
	})
}

func TestALeaderWithoutTheAPIStopsBeforeAnotherFollows(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := &voters{t: t, leaders: make(chan string, 9)}
		first, endFirst := v.join("first")
		defer endFirst()
		<-v.leaders
		_, endSecond := v.join("second")
		defer endSecond()
		synctest.Sleep(time.Minute)

		first.cut.Store(true)
		cut := time.Now()
		if leader := <-v.leaders; leader != "second" { // join checks that the first one has stopped
			t.Fatalf("%s follows", leader)
		}
		if took := time.Since(cut); took > 20*time.Second { // as docs/design/workloads.md promises
			t.Errorf("nobody led for %s", took)
		}
		first.cut.Store(false)
		synctest.Sleep(time.Minute)
		endSecond()
		if leader := <-v.leaders; leader != "first" {
			t.Fatalf("%s follows", leader)
		}
	})
}

func TestALargeClusterSendsNoMoreRequests(t *testing.T) {
	requests := func(nodes int32) (n int) {
		synctest.Test(t, func(t *testing.T) {
			v := &voters{t: t, leaders: make(chan string, 9)}
			v.nodes.Store(nodes)
			for _, name := range []string{"leader", "candidate"} {
				_, end := v.join(name)
				defer end()
			}
			synctest.Sleep(time.Hour)
			v.api.mu.Lock()
			defer v.api.mu.Unlock()
			n = v.api.requests
		})
		return n
	}
	if few, many := requests(100), requests(1000); many*1000 > few*200 {
		t.Errorf("two agents send %d requests in an hour with 100 nodes, and %d with 1000", few, many)
	}
}

// The first agent of a cluster is elected before any agent is ready, while all nodes count as candidates.
func TestALeaderOfManyCandidatesGivesUpItsLongLeaseWhenOnlyFewStand(t *testing.T) {
	for _, stands := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			v := &voters{t: t, leaders: make(chan string, 9)}
			v.nodes.Store(5000)
			first, endFirst := v.join("first")
			defer endFirst()
			<-v.leaders
			if !stands {
				v.aside.Store("first", nil)
			}
			v.nodes.Store(5)
			synctest.Sleep(time.Minute)
			first.cut.Store(true)
			cut := time.Now()
			_, endSecond := v.join("second")
			defer endSecond()
			for <-v.leaders != "second" {
			}
			if took := time.Since(cut); took > time.Minute {
				t.Errorf("nobody led for %s", took)
			}
		})
	}
}

func TestOnlyCandidatesAskTheAPI(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := &voters{t: t, leaders: make(chan string, 9)}
		silent := func(when string) {
			t.Helper()
			count := func() int {
				synctest.Sleep(time.Minute)
				v.api.mu.Lock()
				defer v.api.mu.Unlock()
				return v.api.requests
			}
			if before, after := count(), count(); after != before {
				t.Errorf("%s, the API gets %d requests in a minute", when, after-before)
			}
		}
		v.aside.Store("second", nil)
		_, endSecond := v.join("second")
		defer endSecond()
		silent("without a candidate")

		_, endFirst := v.join("first")
		<-v.leaders
		v.aside.Store("first", nil)
		v.aside.Delete("second")
		synctest.Sleep(time.Minute)
		if len(v.leaders) > 0 {
			t.Fatal("the leader has left office because it is no longer a candidate")
		}
		v.aside.Store("second", nil)
		synctest.Sleep(time.Minute)
		endFirst()
		silent("after the last candidate has stepped back")

		v.aside.Delete("second")
		if leader := <-v.leaders; leader != "second" {
			t.Fatalf("%s follows", leader)
		}
	})
}

func TestProcessesTakeTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		api := new(leaseAPI)
		way := &link{api: api}
		client, err := kubernetes.NewForConfig(&rest.Config{Host: "http://api", Transport: way, QPS: -1,
			ContentConfig: rest.ContentConfig{ContentType: "application/json"}})
		if err != nil {
			t.Fatal(err)
		}
		e := Election{Client: client, Lease: model.ObjectName{Namespace: "a", Name: "b"},
			CandidateCount: func() int { return 3 }}
		api.forbidden = []string{http.MethodPost, http.MethodPut}
		if _, err := e.AcquireLock(t.Context()); err == nil {
			t.Error("without the Lease and the right to create it, there is no error")
		}
		api.forbidden = []string{http.MethodPost} // as with a right that is limited to a name
		way.cut.Store(true)                       // all wait while the API is down
		time.AfterFunc(time.Minute, func() { way.cut.Store(false) })
		var working atomic.Int32
		var all sync.WaitGroup
		for range 3 {
			all.Go(func() {
				done, err := e.AcquireLock(t.Context())
				if n := working.Add(1); n != 1 || err != nil {
					t.Errorf("%d processes have their turn: %v", n, err)
				}
				time.Sleep(time.Minute) // longer than a Lease lasts
				working.Add(-1)
				done()
			})
		}
		all.Wait()
	})
}
