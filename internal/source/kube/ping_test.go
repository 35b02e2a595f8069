package kube

import (
	"context"
	"crypto/tls"
	"io"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/net/http2"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/tools/clientcmd"
	"k8s.io/client-go/tools/clientcmd/api"
)

// A load balancer in front of a hung API server keeps the TCP connection alive, so only HTTP/2's pings can end it.
// client-go sets them up through golang.org/x/net/http2, which passes them on to net/http.
func TestAConnectionToAHungServerEndsAfterAPing(t *testing.T) {
	t.Setenv("HTTP2_READ_IDLE_TIMEOUT_SECONDS", "1")
	t.Setenv("HTTP2_PING_TIMEOUT_SECONDS", "1")

	pinged := make(chan bool, 1)
	server := httptest.NewUnstartedServer(nil)
	server.EnableHTTP2 = true
	server.Config.TLSNextProto = map[string]func(*http.Server, *tls.Conn, http.Handler){
		"h2": func(_ *http.Server, conn *tls.Conn, _ http.Handler) { pinged <- ignoreFrames(conn) },
	}
	server.StartTLS()
	defer server.Close()

	kubeconfig := filepath.Join(t.TempDir(), "kubeconfig")
	err := clientcmd.WriteToFile(api.Config{
		Clusters:       map[string]*api.Cluster{"hung": {Server: server.URL, InsecureSkipTLSVerify: true}},
		Contexts:       map[string]*api.Context{"hung": {Cluster: "hung"}},
		CurrentContext: "hung",
	}, kubeconfig)
	if err != nil {
		t.Fatal(err)
	}
	client, err := new(APIServers).NewClient(kubeconfig)
	if err != nil {
		t.Fatal(err)
	}

	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	err = client.CoreV1().Services("shop").Delete(ctx, "web", metav1.DeleteOptions{}) // client-go would repeat a GET
	if err == nil || ctx.Err() != nil {
		t.Fatalf("the request ended with: %v", err)
	}
	if !<-pinged {
		t.Errorf("the client sent no ping, and ended with: %v", err)
	}
}

// ignoreFrames starts HTTP/2, and answers nothing until the client closes. It reports whether a ping has arrived.
func ignoreFrames(conn io.ReadWriter) (pinged bool) {
	io.CopyN(io.Discard, conn, int64(len(http2.ClientPreface)))
	frames := http2.NewFramer(conn, conn)
	frames.WriteSettings()

	for {
		frame, err := frames.ReadFrame()
		if err != nil {
			return pinged
		}
		pinged = pinged || frame.Header().Type == http2.FramePing
	}
}
