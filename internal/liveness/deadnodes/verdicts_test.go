package deadnodes

import (
	"context"
	"fmt"
	"log/slog"
	"reflect"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/liveness/heartbeat"
	"minato/internal/liveness/observer"
	"minato/internal/model"
)

func (c *cluster) config() Config {
	return Config{Client: c.client, Namespace: "minato-system", Log: slog.New(slog.DiscardHandler)}
}

// startStore runs a VerdictStore until stop is called.
func (c *cluster) startStore() (store *VerdictStore, stop func()) {
	store = NewVerdictStore(c.config(), "a")
	ctx, cancel := context.WithCancel(c.t.Context())
	var running sync.WaitGroup
	running.Go(func() { _ = store.Run(ctx) })
	synctest.Wait()
	return store, func() { cancel(); running.Wait() }
}

// wantInForce checks the nodes that both an agent and a DNS pod treat as dead.
func (c *cluster) wantInForce(store *VerdictStore, want ...string) {
	c.t.Helper()
	store.Read()
	synctest.Sleep(time.Second)

	var got []string
	in, _ := store.Read()
	for _, entry := range in.Listing {
		if entry.InForce && !entry.Expired {
			got = append(got, entry.Node)
		}
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	slices.Sort(got)
	if !slices.Equal(got, want) || !slices.Equal(c.silent, want) {
		c.t.Errorf("the agent has %v and the pod %v, want %v", got, c.silent, want)
	}
}

func TestReadersCheckAVerdict(t *testing.T) {
	const now, longAgo = "2000-01-01T00:00:00Z", "1999-12-31T23:00:00Z" // by the clock of synctest
	for name, tt := range map[string]struct {
		observers, time string
		want            []string
	}{
		"a quorum":                    {`["a","b","c"]`, now, []string{"x"}},
		"two observers":               {`["a","b"]`, now, nil},
		"one observer twice":          {`["a","b","a"]`, now, nil},
		"the node itself":             {`["a","b","x"]`, now, nil},
		"the reader's clock is ahead": {`["a","b","c"]`, longAgo, []string{"x"}},
		"malformed":                   {`["a","b","c"`, now, nil},
	} {
		inCluster(t, name, func(c *cluster) {
			text := fmt.Sprintf(`[{"node":"x","observers":%s,"time":%q}]`, tt.observers, tt.time)
			annotations := map[string]string{VerdictsAnnotation: text}
			if err := c.config().writeAnnotations(c.t.Context(), nil, "a", annotations); err != nil {
				c.t.Fatal(err)
			}

			store, stop := c.startStore()
			defer stop()
			c.wantInForce(store, tt.want...)
			synctest.Sleep(entryTTL)
			c.wantInForce(store)
		})
	}
}

func TestDecisionsAreWritten(t *testing.T) {
	inCluster(t, "add, remove and clear", func(c *cluster) {
		store, stop := c.startStore()
		defer stop()

		observers := []string{"a", "b", "c"}
		store.Submit(observer.Decision{Add: []observer.Verdict{
			{Node: "x", Observers: observers}, {Node: "y", Observers: observers}}})
		c.wantInForce(store, "x", "y")

		// Readers check no quorum for the other annotation.
		c.agents["a"].SetMembership(heartbeat.Membership{FromVerdicts: true, Liveness: model.Liveness{
			Peers: []model.Peer{{NodeName: "x", State: model.PeerDead}, {NodeName: "y", State: model.PeerDead}}}})
		synctest.Sleep(time.Second)
		lease, err := c.client.CoordinationV1().Leases("minato-system").Get(c.t.Context(), LeaseName, metav1.GetOptions{})
		if err != nil || lease.Annotations[DeadNodesAnnotation] != "" {
			c.t.Errorf("got %v, error %v", lease, err)
		}

		store.Submit(observer.Decision{Remove: []observer.ID{observer.IDOf("x")}})
		c.wantInForce(store, "y")
		store.Clear()
		c.wantInForce(store)
	})
}

func TestAVerdictThatARecorderHasMarkedIsExpiredForANewProcess(t *testing.T) {
	inCluster(t, "expire", func(c *cluster) {
		recorder, stop := c.startStore()
		defer stop()
		recorder.Submit(observer.Decision{Add: []observer.Verdict{{Node: "x", Observers: []string{"a", "b", "c"}}}})
		c.wantInForce(recorder, "x")

		synctest.Sleep(entryTTL)
		recorder.Submit(observer.Decision{Expire: []observer.ID{observer.IDOf("x")}})
		synctest.Sleep(time.Second)

		agent, stop := c.startStore()
		defer stop()
		c.wantInForce(agent)

		ctx, cancel := context.WithTimeout(c.t.Context(), time.Second)
		defer cancel()
		Watch(ctx, c.config(), func(record model.Liveness) { c.t.Errorf("a new pod has %+v", record) })
	})
}

func TestASmallClusterSendsNoRequestsForVerdicts(t *testing.T) {
	inCluster(t, "never read", func(c *cluster) {
		c.client.ClearActions()
		_, stop := c.startStore()
		defer stop()
		if actions := c.client.Actions(); len(actions) > 0 {
			c.t.Errorf("got %v", actions)
		}
	})
}

func TestTheRosterIsWrittenOnlyOverTheVersionThatWasRead(t *testing.T) {
	inCluster(t, "write, keep and clear", func(c *cluster) {
		store, stop := c.startStore()
		defer stop()
		wantRoster := func(want *observer.Roster) {
			c.t.Helper()
			store.Read()
			synctest.Sleep(time.Second)
			if in, _ := store.Read(); !reflect.DeepEqual(in.Roster, want) {
				c.t.Errorf("got %+v, want %+v", in.Roster, want)
			}
		}

		first := &observer.Roster{
			Default:       observer.Profile{SupportsDSR: true, Interfaces: `[{"name":"eth0"}]`},
			Exceptions:    map[string]observer.Profile{"x": {}, "y": {SupportsDSR: true}, "z": {IsGuessed: true}},
			IsProvisional: true,
		}
		store.Submit(observer.Decision{RosterUpdate: observer.RosterUpdate{To: first}})
		wantRoster(first)
		store.Submit(observer.Decision{RosterUpdate: observer.RosterUpdate{To: &observer.Roster{}}})
		wantRoster(first)
		store.Clear()
		wantRoster(nil)
	})
}
