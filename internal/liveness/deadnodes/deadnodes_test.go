package deadnodes

import (
	"bytes"
	"context"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	coordinationv1 "k8s.io/api/coordination/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/kubernetes/fake"
	clienttesting "k8s.io/client-go/testing"

	"minato/internal/liveness/heartbeat"
	"minato/internal/model"
)

// cluster has the agents a, b and c, and one reader. Its time is that of synctest.
type cluster struct {
	t      *testing.T
	client *fake.Clientset
	agents map[string]*Publisher
	log    bytes.Buffer

	mu     sync.Mutex
	silent []string // as the reader knows them
}

func inCluster(t *testing.T, name string, test func(*cluster), prepare ...func(*fake.Clientset)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			c := &cluster{t: t, client: fake.NewSimpleClientset(), agents: map[string]*Publisher{}}
			for _, p := range prepare {
				p(c.client)
			}
			cfg := Config{Client: c.client, Namespace: "minato-system", Log: slog.New(slog.NewTextHandler(&c.log, nil))}
			ctx, cancel := context.WithCancel(t.Context())
			var running sync.WaitGroup
			defer running.Wait()
			defer cancel()
			for _, name := range []string{"a", "b", "c"} {
				p := NewPublisher(cfg, name, func(node string) bool { return node != "unready" })
				c.agents[name] = p
				running.Go(func() { _ = p.Run(ctx) })
			}
			running.Go(func() {
				Watch(ctx, cfg, func(record model.Liveness) {
					c.mu.Lock()
					defer c.mu.Unlock()
					c.silent = record.DeadNodes()
				})
			})
			synctest.Wait()
			test(c)
		})
	})
}

// hear tells agents what they hear, as in "a b:silent c". The word "cut" says that they are cut off.
func (c *cluster) hear(agents, peers string) {
	states := map[string]model.PeerState{"new": model.PeerNew, "silent": model.PeerDead, "stopped": model.PeerStopped}
	var m heartbeat.Membership
	for word := range strings.FieldsSeq(peers) {
		if name, state, _ := strings.Cut(word, ":"); name == "cut" {
			m.Standing = model.CutOff
		} else {
			m.Peers = append(m.Peers, model.Peer{NodeName: name, State: states[state], Unheard: state == "unheard"})
		}
	}
	for name := range strings.FieldsSeq(agents) {
		c.agents[name].SetMembership(m)
	}
	synctest.Wait()
}

// after checks what the reader knows after a time, and how many writes there have been since the start.
func (c *cluster) after(d time.Duration, silent string, writes int) {
	c.t.Helper()
	synctest.Sleep(d)
	written := 0
	for _, a := range c.client.Actions() {
		if a.GetVerb() != "list" && a.GetVerb() != "watch" {
			written++
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if got := strings.Join(c.silent, " "); got != silent || written != writes {
		c.t.Errorf("after %s, %q are silent with %d writes, want %q with %d", d, got, written, silent, writes)
	}
}

const moment = 50 * time.Millisecond

func TestAgentsPublishSilentNodes(t *testing.T) {
	inCluster(t, "an idle cluster makes no writes", func(c *cluster) {
		c.hear("a b c", "a b c unready:silent")
		c.after(time.Hour, "", 0)
	})
	inCluster(t, "the first node dies and comes back, twice", func(c *cluster) {
		for round := range 2 {
			c.hear("b c", "a:silent b c")
			c.after(moment, "a", 2*round+1)
			c.after(time.Minute, "a", 2*round+1)
			c.hear("b c", "a:new b c")
			c.after(moment, "", 2*round+2)
		}
	})
	inCluster(t, "an agent that notices later does not object", func(c *cluster) {
		c.hear("a b", "a b c")
		c.hear("b", "a b c:silent")
		c.after(300*time.Millisecond, "c", 1)
		c.hear("a", "a b c:silent")
		c.after(time.Minute, "c", 1)
	})
	inCluster(t, "only the agent has crashed", func(c *cluster) {
		c.hear("a b", "a b c:stopped")
		c.after(time.Hour, "", 0)
	})
	inCluster(t, "an agent is cut off and reaches the API", func(c *cluster) {
		c.hear("a", "a b:unheard c")
		c.after(100*time.Millisecond, "", 0)
		c.hear("a", "a b:silent c:unheard cut")
		c.hear("b c", "a:silent b c")
		c.after(time.Minute, "a", 1)
		c.hear("a", "a:new b c:silent")
		c.hear("b", "a:new b c")
		c.after(time.Hour, "", 2)
	})
	inCluster(t, "an agent that is cut off does not object", func(c *cluster) {
		c.hear("a", "a b:unheard c d:unheard e:unheard cut")
		c.hear("b", "a:silent b c:silent d e")
		c.after(time.Minute, "a c", 1)
	})
	inCluster(t, "two agents disagree", func(c *cluster) {
		c.hear("b c", "a b c")
		c.hear("a", "a b c:silent")
		c.after(removeLiveNodeDelay+moment, "", 2)
		c.after(time.Hour, "", 2)
	})
	inCluster(t, "a write is not repeated while the watch is behind", func(c *cluster) {
		c.hear("a", "a b c:silent")
		c.after(moment, "", 1)
		c.hear("a", "a b:new c:silent")
		c.after(moment, "", 1)
		c.after(minRetryDelay, "", 2)
	}, func(client *fake.Clientset) {
		client.PrependReactor("create", "leases", func(clienttesting.Action) (bool, runtime.Object, error) {
			return true, nil, nil
		})
	})
	inCluster(t, "a node stays dead", func(c *cluster) {
		c.hear("a b", "a b c:silent")
		c.after(entryTTL+moment, "", 2)
		c.after(time.Hour, "", 2)
	})
}

func TestAStaleRecordEnds(t *testing.T) {
	written := func(ago time.Duration) func(*fake.Clientset) {
		return func(client *fake.Clientset) {
			_ = client.Tracker().Add(&coordinationv1.Lease{ObjectMeta: metav1.ObjectMeta{Namespace: "minato-system",
				Name: LeaseName, Annotations: map[string]string{DeadNodesAnnotation: " c,,\r\nb "}},
				Spec: coordinationv1.LeaseSpec{RenewTime: new(metav1.NewMicroTime(time.Now().Add(-ago)))}})
		}
	}
	inCluster(t, "without agents", func(c *cluster) {
		c.after(moment, "b c", 0)
		c.after(entryTTL, "", 0)
	}, written(0))
	inCluster(t, "whatever the writer's clock says", func(c *cluster) {
		c.after(moment, "b c", 0)
		c.after(entryTTL, "", 0)
	}, written(time.Hour))
	inCluster(t, "when an agent hears the nodes", func(c *cluster) {
		c.hear("c", "b c")
		c.after(removeLiveNodeDelay+moment, "", 1)
	}, written(0))
}

func TestMissingRightsAreNamedOnce(t *testing.T) {
	for verb, warnings := range map[string]int{"list": 2, "create": 1} { // by the agent, and by the reader
		inCluster(t, verb, func(c *cluster) {
			c.hear("a", "a b c:silent")
			synctest.Sleep(time.Hour)
			if got := strings.Count(c.log.String(), "the account may not"); got != warnings {
				c.t.Errorf("%d warnings, want %d:\n%s", got, warnings, &c.log)
			}
		}, func(client *fake.Clientset) {
			client.PrependReactor("*", "leases", func(a clienttesting.Action) (bool, runtime.Object, error) {
				needed := strings.Replace(a.GetVerb(), "update", "create", 1) // the Lease does not exist
				return needed == verb, nil, apierrors.NewForbidden(coordinationv1.Resource("leases"), LeaseName, nil)
			})
		})
	}
}
