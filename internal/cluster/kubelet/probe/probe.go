// Package probe runs exec, HTTP, TCP and gRPC probes, and tracks whether each running container is started, ready and
// alive. It follows the kubelet's rules (pkg/kubelet/prober) and sends the same requests as upstream (pkg/probe), from
// the node's network namespace.
//
// The package does not restart containers or write their status. It only reports when a result changes.
package probe

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strconv"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	health "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	v1 "k8s.io/api/core/v1"
	"k8s.io/component-base/version"
	kubecontainer "k8s.io/kubernetes/pkg/kubelet/container"
	"k8s.io/kubernetes/pkg/probe"
	httpprobe "k8s.io/kubernetes/pkg/probe/http"
)

// Result is the outcome of a probe.
type Result = probe.Result

// ErrCommandTimedOut is returned by Prober.Exec if the command does not finish in time.
var ErrCommandTimedOut = errors.New("command timed out")

// maxOutputBytes limits how much of an exec probe's output is reported (the kubelet's maxReadLength).
const maxOutputBytes = 10 << 10

// Prober runs individual probes against containers.
type Prober struct {
	// Dial connects to an IP address and port from the node's network namespace.
	Dial func(ctx context.Context, network, address string) (net.Conn, error)
	// Exec runs a command in a container and returns its output. A non-zero exit code is not an error.
	Exec func(ctx context.Context, containerID string, command []string, timeout time.Duration) (output []byte,
		exitCode int, err error)
}

// Probe runs one probe and returns its result and output. An error means that the probe could not be run, not that it
// failed.
func (p Prober) Probe(ctx context.Context, spec *v1.Probe, c Container) (Result, string, error) {
	timeout := time.Duration(spec.TimeoutSeconds) * time.Second
	switch {
	case spec.Exec != nil:
		return p.probeExec(ctx, spec, c, timeout)
	case spec.HTTPGet != nil:
		return p.probeHTTP(ctx, spec, c, timeout)
	case spec.TCPSocket != nil:
		return p.probeTCP(ctx, spec, c, timeout)
	case spec.GRPC != nil:
		return p.probeGRPC(ctx, spec, c, timeout)
	}
	return probe.Unknown, "", fmt.Errorf("missing probe handler for %s:%s", c.Pod.Name, c.Spec.Name)
}

func (p Prober) probeExec(
	ctx context.Context, spec *v1.Probe, c Container, timeout time.Duration,
) (Result, string, error) {
	command := kubecontainer.ExpandContainerCommandOnlyStatic(spec.Exec.Command, c.Spec.Env)
	output, code, err := p.Exec(ctx, c.ID, command, timeout)
	output = output[:min(len(output), maxOutputBytes)]

	switch {
	case errors.Is(err, ErrCommandTimedOut):
		return probe.Failure, err.Error(), nil
	case err != nil:
		return probe.Unknown, "", err
	case code != 0:
		return probe.Failure, string(output), nil
	}
	return probe.Success, string(output), nil
}

func (p Prober) probeHTTP(
	ctx context.Context, spec *v1.Probe, c Container, timeout time.Duration,
) (Result, string, error) {
	request, err := httpprobe.NewRequestForHTTPGetAction(spec.HTTPGet, c.Spec, c.PodIP, "probe")
	if err != nil {
		return probe.Unknown, "", err
	}

	client := http.Client{
		Timeout:       timeout,
		CheckRedirect: httpprobe.RedirectChecker(false),
		Transport: &http.Transport{
			DialContext:        p.Dial,
			DisableKeepAlives:  true,
			DisableCompression: true,
			TLSClientConfig:    &tls.Config{InsecureSkipVerify: true}, // like upstream, probes do not verify certificates
		},
	}
	return httpprobe.DoHTTPProbe(request.WithContext(ctx), &client)
}

func (p Prober) probeTCP(
	ctx context.Context, spec *v1.Probe, c Container, timeout time.Duration,
) (Result, string, error) {
	port, err := probe.ResolveContainerPort(spec.TCPSocket.Port, c.Spec)
	if err != nil {
		return probe.Unknown, "", err
	}

	host := spec.TCPSocket.Host
	if host == "" {
		host = c.PodIP
	}

	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	conn, err := p.Dial(ctx, "tcp", net.JoinHostPort(host, strconv.Itoa(port)))
	if err != nil {
		return probe.Failure, err.Error(), nil
	}

	conn.Close()
	return probe.Success, "", nil
}

func (p Prober) probeGRPC(
	ctx context.Context, spec *v1.Probe, c Container, timeout time.Duration,
) (Result, string, error) {
	address := net.JoinHostPort(c.PodIP, strconv.Itoa(int(spec.GRPC.Port)))
	userAgent := fmt.Sprintf("kube-probe/%s.%s", version.Get().Major, version.Get().Minor)
	dial := func(ctx context.Context, address string) (net.Conn, error) {
		return p.Dial(ctx, "tcp", address)
	}

	// The "passthrough" scheme hands the address to dial unchanged, without name resolution.
	conn, err := grpc.NewClient("passthrough:///"+address,
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithUserAgent(userAgent),
		grpc.WithContextDialer(dial))
	if err != nil {
		return probe.Unknown, "", err
	}
	defer conn.Close()

	service := ""
	if spec.GRPC.Service != nil {
		service = *spec.GRPC.Service
	}

	ctx, cancel := context.WithTimeout(metadata.NewOutgoingContext(ctx, nil), timeout)
	defer cancel()

	response, err := health.NewHealthClient(conn).Check(ctx, &health.HealthCheckRequest{Service: service})
	code := status.Code(err)
	switch {
	case code == codes.Unimplemented:
		return probe.Failure,
			fmt.Sprintf("error: this server does not implement the grpc health protocol (grpc.health.v1.Health): %s",
				status.Convert(err).Message()), nil
	case code == codes.DeadlineExceeded || (code == codes.Unavailable && ctx.Err() != nil):
		return probe.Failure, fmt.Sprintf("timeout: failed to connect service %q within %v: %v", address, timeout, err), nil
	case err != nil:
		return probe.Failure, fmt.Sprintf("error: health rpc probe failed: %v", err), nil
	case response.GetStatus() != health.HealthCheckResponse_SERVING:
		return probe.Failure, fmt.Sprintf("service unhealthy (responded with %q)", response.GetStatus()), nil
	}
	return probe.Success, "service healthy", nil
}
