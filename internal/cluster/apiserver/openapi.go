package apiserver

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"strings"
	"sync"
	"time"

	restful "github.com/emicklei/go-restful/v3"
	crdlisters "k8s.io/apiextensions-apiserver/pkg/client/listers/apiextensions/v1"
	genericapiserver "k8s.io/apiserver/pkg/server"
	"k8s.io/kube-openapi/pkg/builder3"
	"k8s.io/kube-openapi/pkg/common"
	"k8s.io/kube-openapi/pkg/common/restfuladapter"
	"k8s.io/kube-openapi/pkg/handler3"
	"k8s.io/kube-openapi/pkg/spec3"

	"minato/internal/cluster/apiserver/kubeversion"
)

const openAPIPath = "/openapi/v3"

// openAPIServer serves OpenAPI v3, and builds each document only on request. Upstream builds all documents at startup
// and keeps them (about 25 MB), because the index needs a hash of each for client caches. This server hashes a
// document's inputs instead.
type openAPIServer struct {
	builtinDocs map[string]openAPIDocument // keyed by path, such as apis/apps/v1
	crds        crdlisters.CustomResourceDefinitionLister

	buildMu sync.Mutex // allows one build at a time, because each needs up to 50 MB
}

type openAPIDocument struct {
	hash  string
	build func() (*spec3.OpenAPI, error)
}

// installOpenAPI serves the OpenAPI documents of the main server and of the CRD server.
func (s *Server) installOpenAPI(server *genericapiserver.GenericAPIServer, cfg *common.OpenAPIV3Config) {
	cfg.Definitions = nil // frees 5 MB; each build of a document creates its own definitions
	d := &openAPIServer{builtinDocs: map[string]openAPIDocument{}, crds: s.lazyCRDs.crds}

	// Register one lazily built document for each API path of the two servers.
	var services []*restful.WebService
	for _, service := range append(server.Handler.GoRestfulContainer.RegisteredWebServices(),
		s.crds.GenericAPIServer.Handler.GoRestfulContainer.RegisteredWebServices()...) {
		path := strings.Trim(service.RootPath(), "/")
		if _, ok := d.builtinDocs[path]; !ok { // both servers have /version
			d.builtinDocs[path] = openAPIDocument{hashRoutes(service), func() (*spec3.OpenAPI, error) {
				return builder3.BuildOpenAPISpecFromRoutes(restfuladapter.AdaptWebServices([]*restful.WebService{service}), cfg)
			}}
			services = append(services, service)
		}
	}

	server.Handler.NonGoRestfulMux.Handle(openAPIPath, http.HandlerFunc(d.serveIndex))
	server.Handler.NonGoRestfulMux.HandlePrefix(openAPIPath+"/", http.HandlerFunc(d.serveDocument))
	server.Handler.NonGoRestfulMux.Handle("/openapi/v2", &openAPIV2Handler{
		v3Server: d,
		services: services,
		namer:    s.definitionNamer(),
		crds:     d.crds,
	})
}

// hashRoutes returns a hash of the inputs of a built-in OpenAPI document: the Kubernetes version, which determines the
// types, and the routes.
func hashRoutes(service *restful.WebService) string {
	h := sha256.New()
	fmt.Fprintln(h, kubeversion.Version)
	for _, r := range service.Routes() {
		fmt.Fprintln(h, r.Method, r.Path)
	}
	return fmt.Sprintf("%X", h.Sum(nil))
}

func (d *openAPIServer) serveIndex(w http.ResponseWriter, _ *http.Request) {
	index := handler3.OpenAPIV3Discovery{Paths: map[string]handler3.OpenAPIV3DiscoveryGroupVersion{}}
	all := crdDocuments(d.crds)
	maps.Copy(all, d.builtinDocs)
	for path, doc := range all {
		index.Paths[path] = handler3.OpenAPIV3DiscoveryGroupVersion{ServerRelativeURL: doc.url(path)}
	}
	w.Header().Set("Content-Type", "application/json")
	json.NewEncoder(w).Encode(index) // an error means that the client has disconnected
}

func (doc openAPIDocument) url(path string) string {
	return openAPIPath + "/" + path + "?hash=" + doc.hash
}

func (d *openAPIServer) serveDocument(w http.ResponseWriter, r *http.Request) {
	path := strings.TrimPrefix(r.URL.Path, openAPIPath+"/")
	doc, ok := d.builtinDocs[path]
	if !ok {
		doc, ok = crdDocuments(d.crds)[path]
	}
	if !ok {
		http.NotFound(w, r)
		return
	}

	// A URL with the current hash can be cached forever. An outdated hash is redirected to the current one.
	switch asked := r.URL.Query().Get("hash"); asked {
	case doc.hash:
		w.Header().Set("Cache-Control", "public, immutable")
		w.Header().Set("Expires", time.Now().AddDate(1, 0, 0).UTC().Format(http.TimeFormat))
	case "":
		w.Header().Set("Cache-Control", "no-cache, private")
	default:
		http.Redirect(w, r, doc.url(path), http.StatusMovedPermanently)
		return
	}

	w.Header().Set("Etag", `"`+doc.hash+`"`)
	w.Header().Set("Vary", "Accept")
	if r.Header.Get("If-None-Match") == `"`+doc.hash+`"` {
		w.WriteHeader(http.StatusNotModified)
		return
	}
	d.encode(r, "v3", handler3.ToV3ProtoBinary, func() (any, error) { return doc.build() }).send(w)
}

// encodedDocument is an OpenAPI document that is ready to be sent, or the error that prevented it.
type encodedDocument struct {
	contentType string
	data        []byte
	err         error
}

func (e encodedDocument) send(w http.ResponseWriter) {
	if e.err != nil {
		http.Error(w, e.err.Error(), http.StatusInternalServerError)
		return
	}
	w.Header().Set("Content-Type", e.contentType)
	w.Write(e.data)
}

// acceptsProtobuf reports whether a client accepts a document in protobuf.
func acceptsProtobuf(r *http.Request) bool {
	return strings.Contains(r.Header.Get("Accept"), "proto-openapi")
}

// encode builds a document in the format that the client accepts.
func (d *openAPIServer) encode(r *http.Request, version string, toProtobuf func([]byte) ([]byte, error),
	build func() (any, error)) encodedDocument {
	d.buildMu.Lock()
	defer d.buildMu.Unlock()

	built, err := build()
	if err != nil {
		return encodedDocument{err: err}
	}

	data, err := json.Marshal(built)
	if err != nil || !acceptsProtobuf(r) {
		return encodedDocument{"application/json", data, err}
	}

	data, err = toProtobuf(data)
	return encodedDocument{"application/com.github.proto-openapi.spec." + version + ".v1.0+protobuf", data, err}
}
