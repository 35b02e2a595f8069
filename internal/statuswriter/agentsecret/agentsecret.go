// Package agentsecret maintains the Secret minato-shared. In it, the controller gives the agents the values that a Helm
// chart cannot know without a cluster: the heartbeat key and the API server's addresses. The kubelet mounts the Secret,
// so an agent on a new node has both before it can reach the API.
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

const (
	secretName = "minato-shared"

	heartbeatKey  = "heartbeat-key"
	apiServersKey = "api-servers" // the endpoints of default/kubernetes, one per line
	apiNamesKey   = "api-names"   // the API server's host names, from kube.APIServerHosts
)

const (
	retryDelay  = time.Second
	apiNamesTTL = 5 * time.Minute // how long the API server's host names are cached
)

// Dir is the directory in which the Secret is mounted. It is empty if the Secret is not mounted.
type Dir string

// ReadAPIServers returns the API server's endpoints and host names, with their ports, from the mounted Secret.
func (d Dir) ReadAPIServers() (servers, names []string) {
	return d.readLines(apiServersKey), d.readLines(apiNamesKey)
}

func (d Dir) readLines(file string) []string {
	if d == "" {
		return nil
	}
	text, _ := os.ReadFile(filepath.Join(string(d), file)) // the file is missing until a Writer has filled the Secret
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

// Writer fills the Secret. It also restores the data after applying the Helm chart has emptied the Secret.
//
// The Writer's service account must not be allowed to create Secrets. Otherwise it could create a service account token
// Secret, and so obtain the token of another account.
type Writer struct {
	statuswriter.API
	Namespace    string
	HeartbeatKey []byte // if empty, the key in the Secret is kept or generated

	desiredData    map[string]string // the data that the Secret should have
	apiNamesReadAt time.Time
}

// Run keeps the Secret up to date until ctx is canceled, and then returns nil.
func (w *Writer) Run(ctx context.Context) error {
	var secret atomic.Pointer[corev1.Secret]
	changed := wake.New()
	var watching sync.WaitGroup
	defer watching.Wait()

	watching.Go(func() {
		kube.WatchSecret(ctx, w.Client, model.ObjectName{Namespace: w.Namespace, Name: secretName},
			func(o *corev1.Secret) {
				secret.Store(o)
				changed.Notify()
			},
			func(err error) { w.Log.Warn("the account may not watch the Secret "+secretName, "error", err) })
	})

	w.desiredData = map[string]string{}
	return w.WatchSnapshots(ctx, changed, func(s *model.Snapshot, _ bool) time.Duration {
		if o := secret.Load(); o != nil {
			if err := w.updateSecret(ctx, o, s); err != nil {
				w.Log.Warn("cannot write the Secret "+secretName+"; trying again", "error", err)
				return retryDelay
			}
		}
		return apiNamesTTL
	})
}

// updateSecret writes the Secret if its data is out of date. A value that can no longer be discovered is kept.
func (w *Writer) updateSecret(ctx context.Context, secret *corev1.Secret, s *model.Snapshot) error {
	discovered := map[string]string{heartbeatKey: string(w.HeartbeatKey), apiServersKey: strings.Join(APIServers(s), "\n")}
	if time.Since(w.apiNamesReadAt) >= apiNamesTTL {
		names, err := kube.APIServerHosts(ctx, w.Client)
		if err != nil {
			w.Log.Warn("cannot read the name by which kube-proxy reaches the API", "error", err)
			names = nil
		}
		discovered[apiNamesKey] = strings.Join(names, "\n")
		w.apiNamesReadAt = time.Now()
	}

	have := map[string]string{}
	for _, key := range []string{heartbeatKey, apiServersKey, apiNamesKey} {
		have[key] = string(secret.Data[key])
		// If nothing was discovered, keep the Secret's value. If the Secret was emptied, restore the last known value.
		w.desiredData[key] = cmp.Or(discovered[key], have[key], w.desiredData[key])
	}

	if w.desiredData[heartbeatKey] == "" {
		w.desiredData[heartbeatKey] = rand.Text() + rand.Text()
	}
	if maps.Equal(have, w.desiredData) {
		return nil
	}

	secret = secret.DeepCopy()
	secret.Data = map[string][]byte{}
	for key, value := range w.desiredData {
		secret.Data[key] = []byte(value)
	}

	_, err := w.Client.CoreV1().Secrets(w.Namespace).Update(ctx, secret, metav1.UpdateOptions{})
	return err
}
