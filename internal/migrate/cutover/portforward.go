package cutover

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/portforward"
	"k8s.io/client-go/transport/spdy"
)

// responseTimeout is how long a probe waits for the response headers.
const responseTimeout = 15 * time.Second

// NewPortForwardProber returns an HTTPProber that reaches pods the way `kubectl port-forward` does. It sends HEAD
// requests, which change nothing in an application, and does not follow redirects.
func NewPortForwardProber(cfg *rest.Config, client kubernetes.Interface) HTTPProber {
	return func(ctx context.Context, pod *corev1.Pod, port int32, url string) (int, error) {
		conn, closeConn, err := forwardPort(ctx, cfg, client, pod, port)
		if err != nil {
			return 0, fmt.Errorf("forward port %d of pod %s/%s: %w", port, pod.Namespace, pod.Name, err)
		}
		defer closeConn()

		requestCtx, cancel := context.WithTimeout(ctx, responseTimeout)
		defer cancel()

		request, err := http.NewRequestWithContext(requestCtx, http.MethodHead, url, nil)
		if err != nil {
			return 0, nil // the URL is invalid, so no client can request it either
		}
		request.Header.Set("User-Agent", fieldManager)

		transport := &http.Transport{
			DisableKeepAlives: true,
			DialContext:       func(context.Context, string, string) (net.Conn, error) { return conn, nil },
			TLSClientConfig:   &tls.Config{InsecureSkipVerify: true}, // the API server's tunnel identifies the pod
		}
		response, err := transport.RoundTrip(request)
		if err != nil {
			// A pod that does not respond is reported as status 0. It is an error only if the caller has canceled.
			return 0, ctx.Err()
		}
		return response.StatusCode, response.Body.Close()
	}
}

// forwardPort opens a connection to a port of a pod through the API server. The caller must call closeConn.
func forwardPort(ctx context.Context, cfg *rest.Config, client kubernetes.Interface, pod *corev1.Pod,
	port int32) (conn net.Conn, closeConn func(), err error) {
	transport, upgrader, err := spdy.RoundTripperFor(cfg)
	if err != nil {
		return nil, nil, err
	}

	url := client.CoreV1().RESTClient().Post().Namespace(pod.Namespace).Resource("pods").Name(pod.Name).
		SubResource("portforward").URL()
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, url.String(), nil)
	if err != nil {
		return nil, nil, err
	}

	tunnel, _, err := spdy.Negotiate(upgrader, &http.Client{Transport: transport}, request,
		portforward.PortForwardProtocolV1Name)
	if err != nil {
		return nil, nil, err
	}

	// Open the error stream and then the data stream. After the loop, stream is the data stream.
	var stream io.ReadWriter
	for _, kind := range []string{corev1.StreamTypeError, corev1.StreamTypeData} { // the kubelet waits for both
		header := http.Header{}
		header.Set(corev1.StreamType, kind)
		header.Set(corev1.PortHeader, fmt.Sprint(port))
		header.Set(corev1.PortForwardRequestIDHeader, "0")
		stream, err = tunnel.CreateStream(header)
		if err != nil {
			tunnel.Close()
			return nil, nil, err
		}
		if kind == corev1.StreamTypeError {
			go io.Copy(io.Discard, stream) // an unread error stream would block the data stream
		}
	}

	// The stream is not a net.Conn, so connect it to one end of a pipe, and return the other end.
	local, remote := net.Pipe()
	go io.Copy(stream, remote)
	go func() {
		defer remote.Close()
		_, _ = io.Copy(remote, stream) // an error here makes the request fail
	}()

	closeConn = func() {
		local.Close()
		tunnel.Close()
	}
	return local, closeConn, nil
}
