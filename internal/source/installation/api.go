package installation

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"path"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/rest"
	"k8s.io/klog/v2"

	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/source/kube"
)

// Trial is the state of an Ingress pod that has read the cluster.
type Trial struct {
	// Snapshot has no nodes and no endpoints.
	Snapshot *model.Snapshot
	// SearchRefused is the API's answer if the account may not look for the ConfigMap of ingress-nginx.
	SearchRefused string
}

// Try reads the cluster with the code of an Ingress pod that has these flags. class is its --ingress-class.
func (c *Cluster) Try(ctx context.Context, class string, policy model.IngressPolicy) (Trial, error) {
	ctx, stop := context.WithCancelCause(klog.NewContext(ctx, klog.Logger{})) // reflectors would log their end
	var running sync.WaitGroup
	defer running.Wait()
	defer stop(nil)
	api := &memoryAPI{Cluster: c, fail: stop, certificate: sync.OnceValues(c.standInCertificate)}
	client, err := kube.Client(&rest.Config{Host: "http://memory.invalid", Transport: api, QPS: -1})
	if err != nil {
		return Trial{}, err
	}
	b := source.NewBuilder()
	b.Update(func(b *source.Batch) { b.Policy.IngressClass, b.Policy.IngressPolicy = class, policy })
	changed, cancel := b.Subscribe()
	defer cancel()
	running.Go(func() { stop(kube.Run(ctx, plainLists{client}, b, kube.Kinds{Ingresses: true, NoNodes: true})) })
	for {
		s := b.Current()
		if err := context.Cause(ctx); err != nil { // the snapshot may lack an object
			return Trial{}, err
		}
		if s.Complete && s.IngressesKnown {
			refused, _ := api.refused.Load().(string)
			return Trial{s, refused}, nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}

// plainLists makes reflectors begin with a list, and not with a watch.
type plainLists struct{ kube.API }

func (plainLists) IsWatchListSemanticsUnSupported() bool { return true }

// memoryAPI answers the lists of kube.Run without a network, and its watches with silence.
type memoryAPI struct {
	*Cluster
	fail        context.CancelCauseFunc
	certificate func() (map[string][]byte, error)
	refused     atomic.Value // see Trial.SearchRefused
}

func (a *memoryAPI) RoundTrip(r *http.Request) (*http.Response, error) {
	answer := &http.Response{StatusCode: http.StatusOK, Header: http.Header{"Content-Type": {"application/json"}}}
	if r.URL.Query().Has("watch") {
		silence, w := io.Pipe()
		context.AfterFunc(r.Context(), func() { w.Close() })
		answer.Body = silence
		return answer, nil
	}
	items, err := a.list(r)
	if err != nil {
		a.fail(err) // a reflector would log the error, and try again forever
		items = []byte("null")
	}
	list := fmt.Appendf(nil, `{"metadata":{"resourceVersion":"1"},"items":%s}`, items)
	answer.Body = io.NopCloser(bytes.NewReader(list))
	return answer, nil
}

// list returns the items of a list as JSON.
func (a *memoryAPI) list(r *http.Request) ([]byte, error) {
	ctx, query := r.Context(), r.URL.Query()
	options := metav1.ListOptions{FieldSelector: query.Get("fieldSelector"), LabelSelector: query.Get("labelSelector")}
	var name model.ObjectName
	if _, below, ok := strings.Cut(r.URL.Path, "/namespaces/"); ok {
		name.Namespace = path.Dir(below)
	}
	var named bool
	name.Name, named = strings.CutPrefix(options.FieldSelector, metav1.ObjectNameField+"=")
	switch resource, one := path.Base(r.URL.Path), named && name.Namespace != ""; {
	case resource == "ingresses":
		return json.Marshal(a.ingresses)
	case resource == "ingressclasses":
		return json.Marshal(slices.Collect(maps.Values(a.classes)))
	case resource == "services":
		return json.Marshal(a.services)
	case resource == "secrets" && one: // the list of all certificates is empty, so that only those in use are read
		return listOfOne(a.secret(ctx, name))
	case resource == "configmaps" && one:
		return listOfOne(a.configMap(ctx, name))
	case resource == "configmaps":
		all, err := a.store.search(ctx, name.Namespace, options)
		if why, ok := errors.AsType[unreadable](err); ok {
			a.refused.Store(string(why))
			err = nil
		}
		items, encodeErr := json.Marshal(all)
		return items, cmp.Or(err, encodeErr)
	}
	return []byte("null"), nil
}

func listOfOne[T any](o *T, err error) ([]byte, error) {
	if o == nil || err != nil {
		return []byte("null"), err
	}
	return json.Marshal([]*T{o})
}

func metaOf(name model.ObjectName) metav1.ObjectMeta {
	return metav1.ObjectMeta{Namespace: name.Namespace, Name: name.Name}
}

func (a *memoryAPI) configMap(ctx context.Context, name model.ObjectName) (*corev1.ConfigMap, error) {
	o, err := a.store.configMap(ctx, name)
	if a.skips(err, "ConfigMap", name) {
		return &corev1.ConfigMap{ObjectMeta: metaOf(name)}, nil
	}
	return o, err
}

func (a *memoryAPI) secret(ctx context.Context, name model.ObjectName) (*corev1.Secret, error) {
	o, err := a.store.secret(ctx, name)
	if !a.skips(err, "Secret", name) {
		return o, err
	}
	o = &corev1.Secret{ObjectMeta: metaOf(name)}
	if o.Data = a.standInUsers(name); o.Data != nil {
		return o, nil
	}
	o.Data, err = a.certificate()
	return o, err
}
