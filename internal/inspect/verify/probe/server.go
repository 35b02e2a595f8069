// Package probe runs in the temporary pods of `minato verify`, as their backend and as their client.
//
// The server only replies with its pod's name and the client's address. It opens no connections, so it cannot be used
// as a relay. The client is a separate process, and starting it requires permission to exec in the pod.
package probe

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"
)

// probeReply is the server's response: its own pod, and the source address that it saw.
type probeReply struct {
	Pod    string     `json:"pod"`
	Source netip.Addr `json:"source"`
}

// A UDP query is the text greeting, padded to querySize bytes. The padding keeps replies shorter than queries, which
// prevents amplification attacks. Replies lack the greeting, so two servers cannot answer each other forever.
const (
	greeting  = "minato-probe"
	querySize = 512
)

// Serve replies with the pod's name on ports such as 8080/tcp and 8080/udp until ctx is canceled. Over TCP it speaks
// HTTP.
func Serve(ctx context.Context, pod string, ports []string) error {
	g, serving := errgroup.WithContext(ctx)
	for _, p := range ports {
		g.Go(func() error {
			port, network, _ := strings.Cut(p, "/")
			switch network {
			case "tcp":
				l, err := net.Listen(network, ":"+port)
				if err != nil {
					return err
				}
				return serveHTTP(serving, l, pod)
			case "udp":
				c, err := net.ListenPacket(network, ":"+port)
				if err != nil {
					return err
				}
				return serveUDP(serving, c.(*net.UDPConn), pod)
			}
			return fmt.Errorf("%q is not a port such as 8080/tcp or 8080/udp", p)
		})
	}

	err := g.Wait()
	if ctx.Err() == nil {
		return err
	}
	return nil
}

func serveHTTP(ctx context.Context, l net.Listener, pod string) error {
	s := &http.Server{
		ReadTimeout:    10 * time.Second,
		WriteTimeout:   10 * time.Second,
		MaxHeaderBytes: 8 << 10,
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			peer, _ := netip.ParseAddrPort(r.RemoteAddr)
			source := peer.Addr()
			// Behind an Ingress controller, the client's address is in X-Forwarded-For.
			first, _, _ := strings.Cut(r.Header.Get("X-Forwarded-For"), ",")
			if a, err := netip.ParseAddr(first); err == nil {
				source = a
			}
			w.Header().Set("Content-Type", "application/json")
			_ = json.NewEncoder(w).Encode(probeReply{Pod: pod, Source: source.Unmap()}) // fails only if the client is gone
		}),
	}
	defer context.AfterFunc(ctx, func() { s.Close() })()

	return s.Serve(l)
}

func serveUDP(ctx context.Context, c *net.UDPConn, pod string) error {
	defer context.AfterFunc(ctx, func() { c.Close() })()
	query := make([]byte, querySize)
	for {
		n, peer, err := c.ReadFromUDPAddrPort(query)
		if err != nil {
			return err
		}

		answer, err := json.Marshal(probeReply{Pod: pod, Source: peer.Addr().Unmap()})
		// Never reply with more bytes than the query had, so that the server cannot amplify traffic.
		if err == nil && len(answer) <= n && bytes.HasPrefix(query[:n], []byte(greeting)) {
			_, _ = c.WriteToUDPAddrPort(answer, peer) // if this fails, the client reports a timeout
		}
	}
}
