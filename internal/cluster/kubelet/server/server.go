//go:build linux

// Package server implements the kubelet's HTTPS API: logs, exec, attach, port-forward, the pod list and resource usage.
// The paths match the upstream kubelet (pkg/kubelet/server).
//
// Streams are proxied unchanged to the runtime's streaming server, so SPDY and WebSocket work if the runtime supports
// them. The one exception is attaching to a stdinOnce container, see isStdinOnce.
//
// The API server's client certificate grants full access, and the API server authorizes its own users. Other clients,
// such as metrics-server, need the same permissions as with the upstream kubelet.
//
// The package has no debug endpoints. It does not serve the kubelet's own log, which is part of minato's log.
package server

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"time"

	v1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/proxy"
	"k8s.io/client-go/kubernetes"
	internalapi "k8s.io/cri-api/pkg/apis"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"
	stats "k8s.io/kubelet/pkg/apis/stats/v1alpha1"
	kubelettypes "k8s.io/kubelet/pkg/types"

	"minato/internal/sys/graceful"
)

// Pods gives the server access to the node's pods. Its methods are called concurrently.
type Pods interface {
	Pod(namespace, name string) (*v1.Pod, bool)
	Pods() []*v1.Pod
	Summary() stats.Summary // all CPU and Memory stats in the summary are filled in
}

// Server serves the kubelet API of one node.
type Server struct {
	Pods     Pods
	Runtime  internalapi.RuntimeService
	LogDir   string // holds NAMESPACE_NAME_UID/CONTAINER/N.log
	NodeName string
	Client   kubernetes.Interface // used to authenticate and authorize clients, see accessControl
	Log      *slog.Logger

	logOffsets *logOffsetCache
}

// errNotFound indicates that a pod or container does not exist on this node.
var errNotFound = errors.New("not found")

// Serve serves requests on listener until ctx is canceled. It then closes the listener and all open streams.
func (s Server) Serve(ctx context.Context, listener net.Listener, certificate func() *tls.Certificate,
	clientCAs *x509.CertPool) error {
	// Requests get their own context, which is canceled only when Serve returns, after the grace period.
	baseCtx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()

	server := &http.Server{
		Handler:           s.newHandler(clientCAs),
		ErrorLog:          slog.NewLogLogger(s.Log.Handler(), slog.LevelDebug),
		ReadHeaderTimeout: 30 * time.Second,
		BaseContext:       func(net.Listener) context.Context { return baseCtx },
		TLSConfig: &tls.Config{
			GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return certificate(), nil },
			ClientCAs:      clientCAs,
			ClientAuth:     tls.VerifyClientCertIfGiven,
			MinVersion:     tls.VersionTLS12,
			NextProtos:     []string{"http/1.1"}, // SPDY and WebSocket hijack the connection, which HTTP/2 forbids
		},
	}

	// The grace period is for clients that have just connected. Long-running requests, such as following a log, stop when
	// baseCtx is canceled.
	const gracePeriod = time.Second
	return graceful.ServeUntilDone(ctx, server, listener, gracePeriod)
}

// newHandler returns the router for the kubelet API. Every path except /healthz requires authorization.
func (s Server) newHandler(clientCAs *x509.CertPool) http.Handler {
	s.logOffsets = new(logOffsetCache)

	private := http.NewServeMux()
	private.HandleFunc("GET /pods", s.servePods)
	private.HandleFunc("GET /stats/summary", s.serveSummary)
	private.Handle("GET /metrics", s.metricsHandler())
	private.Handle("GET /metrics/resource", s.resourceMetricsHandler())
	private.Handle("GET /metrics/cadvisor", s.cadvisorMetricsHandler())
	private.HandleFunc("GET /logs/", s.serveLogDir)
	private.HandleFunc("GET /containerLogs/{namespace}/{pod}/{container}", s.serveContainerLogs)
	for _, method := range []string{"GET", "POST"} {
		private.HandleFunc(method+" /exec/{namespace}/{pod}/{container}", s.serveExec)
		private.HandleFunc(method+" /exec/{namespace}/{pod}/{uid}/{container}", s.serveExec)
		private.HandleFunc(method+" /attach/{namespace}/{pod}/{container}", s.serveAttach)
		private.HandleFunc(method+" /attach/{namespace}/{pod}/{uid}/{container}", s.serveAttach)
		private.HandleFunc(method+" /portForward/{namespace}/{pod}", s.servePortForward)
		private.HandleFunc(method+" /portForward/{namespace}/{pod}/{uid}", s.servePortForward)
	}

	public := http.NewServeMux()
	public.HandleFunc("GET /healthz", func(w http.ResponseWriter, r *http.Request) { w.Write([]byte("ok")) })
	public.Handle("/", newAccessControl(s.NodeName, clientCAs, s.Client).requireAuth(private))
	return public
}

func (s Server) servePods(w http.ResponseWriter, r *http.Request) {
	var list v1.PodList
	list.Kind = "PodList"
	list.APIVersion = "v1"
	for _, pod := range s.Pods.Pods() {
		list.Items = append(list.Items, *pod)
	}

	w.Header().Set("Content-Type", "application/json")
	json.NewEncoder(w).Encode(list)
}

func (s Server) serveExec(w http.ResponseWriter, r *http.Request) {
	s.proxyStream(w, r, func(ctx context.Context) (string, error) {
		container, err := s.findRunningContainer(ctx, r)
		if err != nil {
			return "", err
		}

		query := r.URL.Query()
		response, err := s.Runtime.Exec(ctx, &cri.ExecRequest{
			ContainerId: container.Id,
			Cmd:         query["command"],
			Tty:         boolParam(query, v1.ExecTTYParam),
			Stdin:       boolParam(query, v1.ExecStdinParam),
			Stdout:      boolParam(query, v1.ExecStdoutParam),
			Stderr:      boolParam(query, v1.ExecStderrParam) && !boolParam(query, v1.ExecTTYParam),
		})
		return response.GetUrl(), err
	})
}

// serveAttach connects the client to the standard streams of a running container.
func (s Server) serveAttach(w http.ResponseWriter, r *http.Request) {
	pod, err := s.findPod(r)
	if err != nil {
		writeError(w, err)
		return
	}
	if name := r.PathValue("container"); isStdinOnce(pod, name) {
		s.serveStdinOnceAttach(w, r, pod, name)
		return
	}

	s.proxyStream(w, r, func(ctx context.Context) (string, error) {
		container, err := s.findRunningContainer(ctx, r)
		if err != nil {
			return "", err
		}

		query := r.URL.Query()
		tty := boolParam(query, v1.ExecTTYParam)
		response, err := s.Runtime.Attach(ctx, &cri.AttachRequest{
			ContainerId: container.Id,
			Tty:         tty,
			Stdin:       boolParam(query, v1.ExecStdinParam),
			Stdout:      boolParam(query, v1.ExecStdoutParam),
			Stderr:      boolParam(query, v1.ExecStderrParam) && !tty,
		})
		return response.GetUrl(), err
	})
}

func (s Server) servePortForward(w http.ResponseWriter, r *http.Request) {
	s.proxyStream(w, r, func(ctx context.Context) (string, error) {
		pod, err := s.findPod(r)
		if err != nil {
			return "", err
		}

		var ports []int32
		for _, text := range r.URL.Query()["port"] {
			port, err := strconv.ParseUint(text, 10, 16)
			if err != nil {
				return "", fmt.Errorf("port %q: %w", text, err)
			}
			ports = append(ports, int32(port))
		}

		sandboxes, err := s.Runtime.ListPodSandbox(ctx, &cri.PodSandboxFilter{
			LabelSelector: map[string]string{kubelettypes.KubernetesPodUIDLabel: string(pod.UID)},
			State:         &cri.PodSandboxStateValue{State: cri.PodSandboxState_SANDBOX_READY},
		})
		if err != nil {
			return "", err
		}
		if len(sandboxes) == 0 {
			return "", fmt.Errorf("sandbox of pod %s/%s: %w", pod.Namespace, pod.Name, errNotFound)
		}

		response, err := s.Runtime.PortForward(ctx, &cri.PortForwardRequest{PodSandboxId: sandboxes[0].Id, Port: ports})
		return response.GetUrl(), err
	})
}

// proxyStream proxies an upgrade request to the runtime's streaming server, at the URL that getStreamURL returns.
func (s Server) proxyStream(
	w http.ResponseWriter, r *http.Request, getStreamURL func(context.Context) (string, error),
) {
	target, err := getStreamURL(r.Context())
	if err != nil {
		writeError(w, err)
		return
	}
	location, err := url.Parse(target)
	if err != nil {
		writeError(w, err)
		return
	}

	const wrapTransport, upgradeRequired = false, true
	handler := proxy.NewUpgradeAwareHandler(location, nil, wrapTransport, upgradeRequired, proxyErrorResponder{s.Log})
	handler.ServeHTTP(w, r)
}

// proxyErrorResponder logs the error and reports it to the client when a stream cannot be proxied to the runtime.
type proxyErrorResponder struct{ log *slog.Logger }

func (p proxyErrorResponder) Error(w http.ResponseWriter, r *http.Request, err error) {
	p.log.Warn("forwarding a stream to the container runtime failed", "path", r.URL.Path, "error", err)
	writeError(w, err)
}

// writeError responds with 404 if err wraps errNotFound, and with 500 otherwise.
func writeError(w http.ResponseWriter, err error) {
	code := http.StatusInternalServerError
	if errors.Is(err, errNotFound) {
		code = http.StatusNotFound
	}
	http.Error(w, err.Error(), code)
}

// findPod returns the pod named in the request path. If the path includes a UID, it must match the pod's UID.
func (s Server) findPod(r *http.Request) (*v1.Pod, error) {
	namespace, name, uid := r.PathValue("namespace"), r.PathValue("pod"), r.PathValue("uid")
	pod, ok := s.Pods.Pod(namespace, name)
	if !ok || (uid != "" && uid != string(pod.UID)) {
		return nil, fmt.Errorf("pod %s/%s: %w", namespace, name, errNotFound)
	}
	return pod, nil
}

// findRunningContainer returns the running instance of the container named in the request path.
func (s Server) findRunningContainer(ctx context.Context, r *http.Request) (*cri.Container, error) {
	pod, err := s.findPod(r)
	if err != nil {
		return nil, err
	}

	containers, err := s.listInstances(ctx, pod, r.PathValue("container"))
	if err != nil {
		return nil, err
	}

	for _, c := range containers {
		if c.State == cri.ContainerState_CONTAINER_RUNNING {
			return c, nil
		}
	}

	return nil, fmt.Errorf("running container %s of pod %s/%s: %w", r.PathValue("container"), pod.Namespace, pod.Name,
		errNotFound)
}

// boolParam reports whether the named query parameter is "1" or "true".
func boolParam(query url.Values, name string) bool {
	value := query.Get(name)
	return value == "1" || value == "true"
}
