//go:build linux

// Package server answers the API's requests to a node: logs, exec, attach, port-forward, the list of its pods and their
// resource usage. The paths are those of the kubelet (pkg/kubelet/server).
//
// Streams are forwarded unchanged to the runtime's own streaming server, so SPDY and WebSocket work if the runtime
// supports them. There is one exception, see forOneClient.
//
// The API has a certificate with which it may do everything, and decides itself which of its users may send requests
// through it. Other clients, such as a metrics-server, need the same permissions as with upstream's kubelet.
//
// The package has no endpoints for debugging. It does not serve the kubelet's own log, which is part of minato's log.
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
	Summary() stats.Summary // every CPU and Memory in it has its values
}

// Server serves one node.
type Server struct {
	Pods     Pods
	Runtime  internalapi.RuntimeService
	LogDir   string // holds NAMESPACE_NAME_UID/CONTAINER/N.log
	NodeName string
	Client   kubernetes.Interface // decides about clients, see access
	Log      *slog.Logger

	shown *shown
}

// errNotFound says that a pod or container does not exist on this node.
var errNotFound = errors.New("not found")

// Serve answers requests on listener until ctx ends. Then it closes the listener and ends open streams.
func (s Server) Serve(ctx context.Context, listener net.Listener, certificate func() *tls.Certificate,
	clients *x509.CertPool) error {
	base, end := context.WithCancel(context.WithoutCancel(ctx))
	defer end()

	server := &http.Server{
		Handler:           s.handler(clients),
		ErrorLog:          slog.NewLogLogger(s.Log.Handler(), slog.LevelDebug),
		ReadHeaderTimeout: 30 * time.Second,
		BaseContext:       func(net.Listener) context.Context { return base },
		TLSConfig: &tls.Config{
			GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return certificate(), nil },
			ClientCAs:      clients,
			ClientAuth:     tls.VerifyClientCertIfGiven,
			MinVersion:     tls.VersionTLS12,
			NextProtos:     []string{"http/1.1"}, // SPDY and WebSocket take over the connection; HTTP/2 does not allow that
		},
	}

	// The grace period is for clients that have just connected. Long requests, such as following a log, end with base.
	const grace = time.Second
	return graceful.ServeUntilDone(ctx, server, listener, grace)
}

func (s Server) handler(clients *x509.CertPool) http.Handler {
	s.shown = new(shown)
	private := http.NewServeMux()
	private.HandleFunc("GET /pods", s.pods)
	private.HandleFunc("GET /stats/summary", s.summary)
	private.Handle("GET /metrics", s.metrics())
	private.Handle("GET /metrics/resource", s.resourceMetrics())
	private.Handle("GET /metrics/cadvisor", s.containerMetrics())
	private.HandleFunc("GET /logs/", s.logFolder)
	private.HandleFunc("GET /containerLogs/{namespace}/{pod}/{container}", s.logs)
	for _, method := range []string{"GET", "POST"} {
		private.HandleFunc(method+" /exec/{namespace}/{pod}/{container}", s.exec)
		private.HandleFunc(method+" /exec/{namespace}/{pod}/{uid}/{container}", s.exec)
		private.HandleFunc(method+" /attach/{namespace}/{pod}/{container}", s.attach)
		private.HandleFunc(method+" /attach/{namespace}/{pod}/{uid}/{container}", s.attach)
		private.HandleFunc(method+" /portForward/{namespace}/{pod}", s.portForward)
		private.HandleFunc(method+" /portForward/{namespace}/{pod}/{uid}", s.portForward)
	}

	public := http.NewServeMux()
	public.HandleFunc("GET /healthz", func(w http.ResponseWriter, r *http.Request) { w.Write([]byte("ok")) })
	public.Handle("/", newAccess(s.NodeName, clients, s.Client).guard(private))
	return public
}

func (s Server) pods(w http.ResponseWriter, r *http.Request) {
	list := v1.PodList{}
	list.Kind, list.APIVersion = "PodList", "v1"
	for _, pod := range s.Pods.Pods() {
		list.Items = append(list.Items, *pod)
	}
	w.Header().Set("Content-Type", "application/json")
	json.NewEncoder(w).Encode(list)
}

func (s Server) exec(w http.ResponseWriter, r *http.Request) {
	s.stream(w, r, func(ctx context.Context) (string, error) {
		c, err := s.running(ctx, r)
		if err != nil {
			return "", err
		}

		q := r.URL.Query()
		response, err := s.Runtime.Exec(ctx, &cri.ExecRequest{
			ContainerId: c.Id,
			Cmd:         q["command"],
			Tty:         isTrue(q, v1.ExecTTYParam),
			Stdin:       isTrue(q, v1.ExecStdinParam),
			Stdout:      isTrue(q, v1.ExecStdoutParam),
			Stderr:      isTrue(q, v1.ExecStderrParam) && !isTrue(q, v1.ExecTTYParam),
		})
		return response.GetUrl(), err
	})
}

func (s Server) attach(w http.ResponseWriter, r *http.Request) {
	pod, err := s.pod(r)
	if err != nil {
		fail(w, err)
		return
	}
	if name := r.PathValue("container"); forOneClient(pod, name) {
		s.attachOnce(w, r, pod, name)
		return
	}

	s.stream(w, r, func(ctx context.Context) (string, error) {
		c, err := s.running(ctx, r)
		if err != nil {
			return "", err
		}

		q := r.URL.Query()
		tty := isTrue(q, v1.ExecTTYParam)
		response, err := s.Runtime.Attach(ctx, &cri.AttachRequest{
			ContainerId: c.Id,
			Tty:         tty,
			Stdin:       isTrue(q, v1.ExecStdinParam),
			Stdout:      isTrue(q, v1.ExecStdoutParam),
			Stderr:      isTrue(q, v1.ExecStderrParam) && !tty,
		})
		return response.GetUrl(), err
	})
}

func (s Server) portForward(w http.ResponseWriter, r *http.Request) {
	s.stream(w, r, func(ctx context.Context) (string, error) {
		pod, err := s.pod(r)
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

// stream forwards the connection to the URL that locate returns, where the runtime serves it.
func (s Server) stream(w http.ResponseWriter, r *http.Request, locate func(context.Context) (string, error)) {
	target, err := locate(r.Context())
	if err != nil {
		fail(w, err)
		return
	}
	location, err := url.Parse(target)
	if err != nil {
		fail(w, err)
		return
	}
	handler := proxy.NewUpgradeAwareHandler(location, nil, false, true, responder{s.Log})
	handler.ServeHTTP(w, r)
}

// responder answers the client if the runtime cannot be reached.
type responder struct{ log *slog.Logger }

func (e responder) Error(w http.ResponseWriter, r *http.Request, err error) {
	e.log.Warn("forwarding a stream to the container runtime failed", "path", r.URL.Path, "error", err)
	fail(w, err)
}

func fail(w http.ResponseWriter, err error) {
	code := http.StatusInternalServerError
	if errors.Is(err, errNotFound) {
		code = http.StatusNotFound
	}
	http.Error(w, err.Error(), code)
}

// pod returns the pod that the path names. If the path has a UID, it must be the pod's.
func (s Server) pod(r *http.Request) (*v1.Pod, error) {
	pod, ok := s.Pods.Pod(r.PathValue("namespace"), r.PathValue("pod"))
	if uid := r.PathValue("uid"); !ok || (uid != "" && uid != string(pod.UID)) {
		return nil, fmt.Errorf("pod %s/%s: %w", r.PathValue("namespace"), r.PathValue("pod"), errNotFound)
	}
	return pod, nil
}

// running returns the container that the path names, which must be running.
func (s Server) running(ctx context.Context, r *http.Request) (*cri.Container, error) {
	pod, err := s.pod(r)
	if err != nil {
		return nil, err
	}

	containers, err := s.instances(ctx, pod, r.PathValue("container"))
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

func isTrue(q url.Values, name string) bool {
	value := q.Get(name)
	return value == "1" || value == "true"
}
