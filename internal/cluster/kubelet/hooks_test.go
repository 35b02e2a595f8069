//go:build linux

package kubelet

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	v1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/intstr"
)

func TestAnHTTPHookAwaitsAShortResponseAndStaysAtItsHost(t *testing.T) {
	const work = 10 * time.Second // between this start of a response and its end
	responses := map[string]string{
		"/save":    "200 OK\r\n\r\ndraining",
		"/endless": "200 OK\r\n\r\n" + strings.Repeat("x", 11<<10),
		"/large":   "200 OK\r\nContent-Length: 20000\r\n\r\n",
		"/here":    "302 Found\r\nContent-Length: 0\r\nLocation: /save\r\n\r\n",
		"/away":    "302 Found\r\nContent-Length: 0\r\nLocation: http://login.test/save\r\n\r\n",
	}
	serve := func(conn net.Conn) {
		defer conn.Close()
		if request, err := http.ReadRequest(bufio.NewReader(conn)); err == nil {
			fmt.Fprint(conn, "HTTP/1.1 ", responses[request.URL.Path])
			time.Sleep(work)
		}
	}
	for path, want := range map[string]time.Duration{"save": work, "endless": 0, "large": 0, "here": work, "away": 0} {
		t.Run(path, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				defer synctest.Sleep(2 * work) // lets serve end
				var dialled []string
				hooks := hookRunner{dial: func(_ context.Context, _, address string) (net.Conn, error) {
					dialled = append(dialled, address)
					client, server := net.Pipe()
					go serve(server)
					return client, nil
				}}
				start := time.Now()
				err := hooks.runHTTPHook(t.Context(), &v1.Pod{}, &v1.Container{}, []string{"10.244.1.2"},
					&v1.HTTPGetAction{Path: "/" + path, Port: intstr.FromInt32(80)})
				if took := time.Since(start); err != nil || took != want {
					t.Errorf("took %v with the error %v, want %v", took, err, want)
				}
				if !slices.Equal(slices.Compact(dialled), []string{"10.244.1.2:80"}) {
					t.Errorf("connected to %v, want only the pod", dialled)
				}
			})
		})
	}
}

func TestAnHTTPHookThatOutlastsItsTimeHasFailed(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	response := &http.Response{Request: new(http.Request).WithContext(ctx), Body: http.NoBody}
	if err := drainBody(response); !errors.Is(err, context.Canceled) {
		t.Errorf("the error is %v", err)
	}
}
