//go:build linux

package agent_test

import (
	"context"
	"crypto/tls"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/net/websocket"
	"golang.org/x/sync/errgroup"

	"minato/test/kit/fakeapi"
	"minato/test/kit/load"
	"minato/test/kit/poll"
)

var changing = flag.Duration("changing", 3*time.Second, "how long Ingresses are used while everything changes")

const (
	requestRate  = 2000 // a second, if the machine is fast enough
	httpClients  = 32
	webSockets   = 50
	patience     = 30 * time.Second       // for one answer, on a busy machine
	endpointRate = 100                    // changes a second
	changePause  = 250 * time.Millisecond // between two changes of the same other kind
)

func TestNoRequestFailsAndNoWebSocketBreaksWhileEverythingChanges(t *testing.T) {
	w := newIngressWorld(t)
	w.start("--components", "proxy,ingress")
	if err := w.replaceCertificate(1); err != nil {
		t.Fatal(err)
	}
	if err := w.caughtUp(); err != nil {
		t.Fatal(err)
	}

	life, cancel := context.WithTimeout(t.Context(), *changing)
	defer cancel()
	work, ctx := errgroup.WithContext(life) // so that the first error ends everything
	var messages atomic.Int64
	for i := range webSockets {
		work.Go(func() error { return w.talk(ctx, i, &messages) })
	}
	var changes []func() string
	repeat := func(what string, pause time.Duration, change func(n int) error) {
		count := 0
		changes = append(changes, func() string { return fmt.Sprintf("%d changes of %s", count, what) })
		work.Go(func() error {
			for tick := time.Tick(pause); ; {
				select {
				case <-ctx.Done():
					return nil
				case <-tick:
				}
				if err := change(count); err != nil {
					return fmt.Errorf("%s: %w", what, err)
				}
				count++
			}
		})
	}
	repeat("endpoints", time.Second/endpointRate, w.changeEndpoints)
	repeat("pods", changePause, func(n int) error { return w.deployments[n%len(w.deployments)].replacePod() })
	repeat("certificates", changePause, func(n int) error { return w.replaceCertificate(int64(n + 2)) })
	repeat("routes", changePause, w.changeRoutes)

	requests := w.request(ctx)
	err := work.Wait()
	requests.Wait()
	if err != nil {
		t.Error(err)
	}
	for _, f := range requests.Failed()[:min(len(requests.Failed()), 10)] {
		t.Error(f)
	}
	t.Logf("%d of %d requests failed (%.0f/s, p99 %v); %d WebSockets echoed %d messages", len(requests.Failed()),
		requests.Connections(), requests.Rate(), requests.Quantile(0.99).Round(time.Millisecond), webSockets, messages.Load())
	for _, s := range changes {
		t.Log(s())
	}
}

// changeEndpoints gives one of the sites other endpoints. The server stays, so old connections must go on.
func (w *ingressWorld) changeEndpoints(int) error {
	var addresses []string
	for _, n := range rand.Perm(100)[:1+rand.IntN(5)] {
		addresses = append(addresses, fmt.Sprint("10.244.1.", 100+n))
	}
	i := rand.IntN(stableSites)
	w.api.Set(fakeapi.EndpointSlice(site(i), firstPort+int32(i), addresses...))
	return nil
}

// replaceCertificate waits until new connections get the new certificate.
func (w *ingressWorld) replaceCertificate(serial int64) error {
	secret, err := certificate(serial)
	if err != nil {
		return err
	}
	w.api.Set(secret)
	return poll.Retry(poll.Timeout, func() error {
		conn, err := w.dial(context.Background(), "tcp", secureHost+":443")
		if err != nil {
			return err
		}
		defer conn.Close()
		secure := tls.Client(conn, clientTLS())
		if err := secure.Handshake(); err != nil {
			return err
		}
		if got := secure.ConnectionState().PeerCertificates[0].SerialNumber.Int64(); got != serial {
			return fmt.Errorf("new connections get certificate %d, want %d", got, serial)
		}
		return nil
	})
}

// changeRoutes adds a path to an Ingress, adds another Ingress, and removes both.
func (w *ingressWorld) changeRoutes(n int) error {
	extra := site(n % stableSites)
	w.api.Set(w.ingress("all", extra, secureHost, plainHost), w.ingress("new", extra, newHost))
	for _, host := range []string{plainHost, newHost} {
		if err := w.awaitAnswer(host+"/new", "200 "+extra+"?"); err != nil {
			return err
		}
	}
	w.api.Set(w.ingress("all", "", secureHost, plainHost))
	w.api.Delete(w.ingress("new", "", newHost))
	for _, host := range []string{plainHost, newHost} {
		if err := w.awaitAnswer(host+"/new", "404 "); err != nil {
			return err
		}
	}
	return nil
}

func (w *ingressWorld) awaitAnswer(address, want string) error {
	c := w.client(false)
	defer c.CloseIdleConnections()
	return poll.Retry(poll.Timeout, func() error {
		got, err := answer(c.Get("http://" + address))
		if err == nil && !strings.HasPrefix(got, want) {
			err = fmt.Errorf("%s answers %q, want %q", address, got, want)
		}
		return err
	})
}

// request sends requests to all Services until ctx ends. Each has an answer of its own.
func (w *ingressWorld) request(ctx context.Context) *load.Load {
	all := make([]*http.Client, httpClients)
	for i := range all {
		all[i] = w.client(i%3 == 0)
	}
	targets := w.services[:len(w.services)-1] // without the mark
	return load.Repeat(ctx, requestRate, httpClients, "ingress", func(i int) (string, error) {
		service, id, url := targets[rand.IntN(len(targets))], fmt.Sprint(rand.Uint64()), "https://"+secureHost
		if i%3 == 1 {
			url = "http://" + plainHost
		}
		if rand.IntN(100) == 0 {
			all[i].CloseIdleConnections() // so that there are new connections too
		}
		var got string
		var err error
		if url += "/" + service; rand.IntN(4) == 0 {
			got, err = answer(all[i].Post(url, "text/plain", strings.NewReader(id)))
		} else {
			got, err = answer(all[i].Get(url + "?" + id))
		}
		if want := "200 " + service + "?" + id; err == nil && got != want {
			err = fmt.Errorf("%s answers %q, want %q", url, got, want)
		}
		return service, err
	})
}

// answer returns the status and the body.
func answer(r *http.Response, err error) (string, error) {
	if err != nil {
		return "", err
	}
	defer r.Body.Close()
	body, err := io.ReadAll(r.Body)
	return fmt.Sprintf("%d %s", r.StatusCode, body), err
}

// talk sends messages over a WebSocket until ctx ends. Any error breaks it.
func (w *ingressWorld) talk(ctx context.Context, i int, messages *atomic.Int64) error {
	scheme, host, port := "ws", plainHost, ":80"
	if i%2 == 0 {
		scheme, host, port = "wss", secureHost, ":443"
	}
	config, err := websocket.NewConfig(fmt.Sprintf("%s://%s/%s/socket", scheme, host, site(i%stableSites)), "http://"+host)
	if err != nil {
		return err
	}
	conn, err := w.dial(context.Background(), "tcp", host+port)
	if err != nil {
		return err
	}
	defer conn.Close()
	if scheme == "wss" {
		conn = tls.Client(conn, clientTLS())
	}
	socket, err := websocket.NewClient(config, conn)
	if err != nil {
		return fmt.Errorf("open WebSocket %d: %w", i, err)
	}
	for n := 0; ctx.Err() == nil; n++ {
		sent, echo := fmt.Sprint(i, n), ""
		if err = conn.SetDeadline(time.Now().Add(patience)); err == nil {
			err = websocket.Message.Send(socket, sent)
		}
		if err == nil {
			err = websocket.Message.Receive(socket, &echo)
		}
		if err == nil && echo != sent {
			err = fmt.Errorf("sent %q, got %q", sent, echo)
		}
		if err != nil {
			return fmt.Errorf("WebSocket %d, after %d messages: %w", i, n, err)
		}
		messages.Add(1)
		time.Sleep(50 * time.Millisecond)
	}
	return nil
}

func (w *ingressWorld) client(http2 bool) *http.Client {
	protocols := new(http.Protocols)
	protocols.SetHTTP1(!http2)
	protocols.SetHTTP2(http2)
	return &http.Client{Timeout: patience,
		Transport: &http.Transport{DialContext: w.dial, TLSClientConfig: clientTLS(), Protocols: protocols}}
}

// dial connects to the proxy, whatever host the address has.
func (w *ingressWorld) dial(ctx context.Context, network, address string) (net.Conn, error) {
	_, port, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	return w.pod.DialContext(ctx, network, net.JoinHostPort(nodeAddr, port))
}

// clientTLS accepts every certificate for secureHost.
func clientTLS() *tls.Config {
	return &tls.Config{ServerName: secureHost, InsecureSkipVerify: true, VerifyConnection: func(s tls.ConnectionState) error {
		return s.PeerCertificates[0].VerifyHostname(secureHost)
	}}
}
