// Package agentsecret keeps the Secret minato-shared, in which the controller gives the agents what a chart cannot know
// without a cluster: a key for the heartbeats, and the way to the API. The kubelet mounts it, so an agent on a new node
// has both before it can reach the API.
package agentsecret

import (
	"cmp"
	"context"
	"crypto/rand"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/model"
	"minato/internal/source/kube"
	"minato/internal/statuswriter"
	"minato/internal/sys/wake"
)

// The Secret and its keys.
const (
	name = "minato-shared"

	heartbeatKey = "heartbeat-key"
	apiServers   = "api-servers" // the endpoints of default/kubernetes, one a line
	apiNames     = "api-names"   // see kube.APIServerHosts
)

const (
	retryAfter = time.Second
	namesLast  = 5 * time.Minute // then they are read again
)

// Dir is the folder in which the Secret is mounted; empty if there is none.
type Dir string

// ReadAPIServers reads the hosts with ports by which the API can be reached.
func (d Dir) ReadAPIServers() (servers, names []string) {
	return d.lines(apiServers), d.lines(apiNames)
}

func (d Dir) lines(file string) []string {
	if d == "" {
		return nil
	}
	text, _ := os.ReadFile(filepath.Join(string(d), file)) // it is missing until the controller has run
	return strings.Fields(string(text))
}

// APIServers returns the API servers of a snapshot, sorted.
func APIServers(s *model.Snapshot) (servers []string) {
	if svc := s.Service(model.APIService); svc != nil {
		for b := range svc.AllBackends() {
			servers = append(servers, b.Addr.String())
		}
	}
	slices.Sort(servers)
	return slices.Compact(servers)
}

// Writer fills the Secret, and fills it again if applying the chart has emptied it. It cannot create the Secret: with
// that right, it could make one that gets the token of another account.
type Writer struct {
	statuswriter.API
	Namespace    string
	HeartbeatKey []byte // for the heartbeats, if the installation has one; otherwise that of the Secret stays

	known   map[string]string // what the Secret is to have
	namesAt time.Time
}

// Run keeps the Secret until ctx ends, and then returns nil.
func (k *Writer) Run(ctx context.Context) error {
	var secret atomic.Pointer[corev1.Secret]
	changed := wake.New()
	var watching sync.WaitGroup
	defer watching.Wait()

	watching.Go(func() {
		kube.WatchSecret(ctx, k.Client, model.ObjectName{Namespace: k.Namespace, Name: name},
			func(o *corev1.Secret) { secret.Store(o); changed.Notify() },
			func(err error) { k.Log.Warn("the account may not watch the Secret "+name, "error", err) })
	})

	k.known = map[string]string{}
	return k.WatchSnapshots(ctx, changed, func(s *model.Snapshot, _ bool) time.Duration {
		if o := secret.Load(); o != nil {
			if err := k.fill(ctx, o, s); err != nil {
				k.Log.Warn("cannot write the Secret "+name+"; trying again", "error", err)
				return retryAfter
			}
		}
		return namesLast
	})
}

// fill updates the Secret if it differs. A value that is no longer found stays.
func (k *Writer) fill(ctx context.Context, o *corev1.Secret, s *model.Snapshot) error {
	found := map[string]string{heartbeatKey: string(k.HeartbeatKey), apiServers: strings.Join(APIServers(s), "\n")}
	if time.Since(k.namesAt) >= namesLast {
		names, err := kube.APIServerHosts(ctx, k.Client)
		if err != nil {
			k.Log.Warn("cannot read the name by which kube-proxy reaches the API", "error", err)
			names = nil
		}
		found[apiNames], k.namesAt = strings.Join(names, "\n"), time.Now()
	}

	have := map[string]string{}
	for _, key := range []string{heartbeatKey, apiServers, apiNames} {
		have[key] = string(o.Data[key])
		k.known[key] = cmp.Or(found[key], have[key], k.known[key])
	}

	if k.known[heartbeatKey] == "" {
		k.known[heartbeatKey] = rand.Text() + rand.Text()
	}
	if maps.Equal(have, k.known) {
		return nil
	}

	o = o.DeepCopy()
	o.Data = map[string][]byte{}
	for key, value := range k.known {
		o.Data[key] = []byte(value)
	}

	_, err := k.Client.CoreV1().Secrets(k.Namespace).Update(ctx, o, metav1.UpdateOptions{})
	return err
}
