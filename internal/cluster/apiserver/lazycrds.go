package apiserver

import (
	"context"
	"encoding/json"
	"net/http"
	"path"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"k8s.io/apiextensions-apiserver/pkg/apihelpers"
	apiextensionsv1 "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1"
	crdlisters "k8s.io/apiextensions-apiserver/pkg/client/listers/apiextensions/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/apiserver/pkg/authentication/user"
	"k8s.io/apiserver/pkg/endpoints/request"
	"k8s.io/apiserver/pkg/storage"
)

// anyResourceVersion is the resource version in the empty responses for unused kinds. A watch from "0" starts with all
// existing objects, so the client misses none that are created later.
const anyResourceVersion = "0"

// lazyCRDs saves memory for CRDs that have no objects, by answering internal lists and watches with empty results.
// Upstream compiles a CRD's schemas and CEL rules at the first request, and keeps them. The garbage collector watches
// every kind, so every CRD would otherwise cost up to megabytes.
type lazyCRDs struct {
	etcd     clientv3.KV
	crds     crdlisters.CustomResourceDefinitionLister
	stopping <-chan struct{}

	mu        sync.Mutex
	activated map[schema.GroupResource]chan struct{} // closed once upstream serves the kind
}

// activatedChan returns a channel that is closed once upstream serves the kind.
func (d *lazyCRDs) activatedChan(kind schema.GroupResource) chan struct{} {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.activated[kind] == nil {
		d.activated[kind] = make(chan struct{})
	}
	return d.activated[kind]
}

// activate ends the empty responses for a kind, once upstream has created its storage. It first waits briefly for the
// watch cache, because a cache that is not ready makes clients retry a second later. That includes the client whose
// request has created the storage, so this request must wait too.
func (d *lazyCRDs) activate(kind schema.GroupResource, s storage.Interface) {
	wait.PollUntilContextTimeout(context.Background(), time.Millisecond, time.Second, true,
		func(context.Context) (bool, error) { return s.ReadinessCheck() == nil, nil }) // a timeout is harmless

	activated := d.activatedChan(kind)
	d.mu.Lock()
	defer d.mu.Unlock()
	if !isClosed(activated) {
		close(activated)
	}
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// wrapHandler answers requests for unused kinds, and passes all others to next. The requests must already be
// authorized.
func (d *lazyCRDs) wrapHandler(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		info, _ := request.RequestInfoFrom(r.Context())
		crd := d.unusedCRD(r, info)
		if crd == nil {
			next.ServeHTTP(w, r)
			return
		}

		// Choose the type of the empty response. Metadata-only clients, such as the garbage collector, expect another type.
		object := metav1.TypeMeta{APIVersion: info.APIGroup + "/" + info.APIVersion, Kind: crd.Spec.Names.Kind}
		list := metav1.TypeMeta{APIVersion: object.APIVersion, Kind: crd.Spec.Names.ListKind}
		if strings.Contains(r.Header.Get("Accept"), "as=PartialObjectMetadata") {
			object = metav1.TypeMeta{APIVersion: metav1.SchemeGroupVersion.String(), Kind: "PartialObjectMetadata"}
			list = metav1.TypeMeta{APIVersion: object.APIVersion, Kind: "PartialObjectMetadataList"}
		}

		w.Header().Set("Content-Type", runtime.ContentTypeJSON)
		if info.Verb == "watch" {
			d.serveEmptyWatch(w, r, object, d.activatedChan(schema.GroupResource{Group: info.APIGroup, Resource: info.Resource}))
			return
		}

		json.NewEncoder(w).Encode(metav1.List{
			TypeMeta: list,
			ListMeta: metav1.ListMeta{ResourceVersion: anyResourceVersion},
			Items:    []runtime.RawExtension{},
		}) // an error means that the client has disconnected
	})
}

// unusedCRD returns the requested CRD if the request can be answered with an empty result, and otherwise nil. This
// applies to list and watch, and to deletecollection, which the namespace controller sends for every kind.
func (d *lazyCRDs) unusedCRD(r *http.Request, info *request.RequestInfo) *apiextensionsv1.CustomResourceDefinition {
	if info == nil || (info.Verb != "list" && info.Verb != "watch" && info.Verb != "deletecollection") {
		return nil
	}

	// Let upstream handle unknown kinds, activated kinds, and namespaced requests for cluster-scoped kinds.
	kind := schema.GroupResource{Group: info.APIGroup, Resource: info.Resource}
	crd, err := d.crds.Get(kind.String())
	if err != nil || !acceptsRequests(crd, info.APIVersion) || isClosed(d.activatedChan(kind)) {
		return nil
	}
	if info.Namespace != "" && crd.Spec.Scope != apiextensionsv1.NamespaceScoped {
		return nil
	}

	// Answer only minato's own clients, and only if they give no specific resource version. A client that gives one may
	// have seen objects of this kind before.
	client, ok := request.UserFrom(r.Context())
	if !ok || (client.GetName() != user.APIServerUser && client.GetName() != agentUser) {
		return nil
	}
	if v := r.URL.Query().Get("resourceVersion"); v != "" && v != anyResourceVersion {
		return nil
	}

	// The kind is unused only if the store has no object of it.
	stored, err := d.etcd.Get(r.Context(), path.Join(keyPrefix, resourcePrefix(kind))+"/", clientv3.WithPrefix(),
		clientv3.WithCountOnly())
	if err != nil || stored.Count > 0 {
		return nil
	}
	return crd
}

// acceptsRequests reports whether upstream serves this version of the CRD. Upstream starts to do so once the names are
// accepted, a moment before the CRD is established.
func acceptsRequests(crd *apiextensionsv1.CustomResourceDefinition, version string) bool {
	return isEstablishedVersion(crd, version) ||
		(apihelpers.IsCRDConditionTrue(crd, apiextensionsv1.NamesAccepted) && apihelpers.HasServedCRDVersion(crd, version))
}

func isEstablishedVersion(crd *apiextensionsv1.CustomResourceDefinition, version string) bool {
	return apihelpers.IsCRDConditionTrue(crd, apiextensionsv1.Established) &&
		apihelpers.HasServedCRDVersion(crd, version)
}

// serveEmptyWatch sends no objects, and returns when the kind is activated. The client then watches again.
func (d *lazyCRDs) serveEmptyWatch(
	w http.ResponseWriter, r *http.Request, kind metav1.TypeMeta, activated <-chan struct{},
) {
	// Send bookmarks, because a reflector treats a short watch without any event as a failure, and backs off.
	bookmark := &metav1.PartialObjectMetadata{
		TypeMeta:   kind,
		ObjectMeta: metav1.ObjectMeta{ResourceVersion: anyResourceVersion},
	}
	sendBookmark := func() {
		if r.URL.Query().Get("allowWatchBookmarks") == "true" {
			json.NewEncoder(w).Encode(metav1.WatchEvent{
				Type:   string(watch.Bookmark),
				Object: runtime.RawExtension{Object: bookmark},
			})
		}
		http.NewResponseController(w).Flush()
	}
	// A streaming list waits for the bookmark that marks the end of the initial objects.
	if r.URL.Query().Get("sendInitialEvents") == "true" {
		bookmark.Annotations = map[string]string{metav1.InitialEventsAnnotationKey: "true"}
	}

	sendBookmark()
	var timeout <-chan time.Time
	if limit, _ := time.ParseDuration(r.URL.Query().Get("timeoutSeconds") + "s"); limit > 0 {
		timeout = time.After(limit)
	}

	select {
	case <-activated:
		bookmark.Annotations = nil
		sendBookmark()
	case <-timeout:
	case <-d.stopping:
	case <-r.Context().Done():
	}
}
