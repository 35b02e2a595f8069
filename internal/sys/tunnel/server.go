package tunnel

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strconv"
	"sync"
	"time"

	"minato/internal/sys/portforward"
)

// ServiceDialer connects the Server to Services. Its methods are called concurrently.
type ServiceDialer interface {
	// Ports lists the ports of the Target's Service. It ignores Target.Port and Target.Protocol.
	Ports(Target) ([]Port, error)
	// Dial connects to the Target. For TCP, the result must be a portforward.Stream.
	Dial(context.Context, Target) (net.Conn, error)
}

// These limits keep tunnels from using up the API server's connections, and one namespace from using all tunnels.
const (
	maxConnections             = 1024
	maxConnectionsPerNamespace = 256
)

// shutdownGracePeriod lets short connections finish when the API shuts down.
const shutdownGracePeriod = 3 * time.Second

// Errors of Serve.
var (
	ErrBadRequest = errors.New("a connection needs a port, the protocol tcp or udp, and HTTP/1.1 with Upgrade: " +
		upgradeProtocol)
	ErrTooManyConnections = fmt.Errorf(
		"too many connections through the API: a namespace may have %d, and the cluster %d; "+
			"close some", maxConnectionsPerNamespace, maxConnections)
)

// Server is the API server's end of the tunnels. The caller must authorize each request first.
type Server struct {
	Services ServiceDialer

	mu               sync.Mutex
	openConns        int
	connsByNamespace map[string]int
}

// Serve handles a request for a Service, and returns when the connection closes, or soon after ctx is canceled. If it
// returns an error, it has written no response.
func (s *Server) Serve(ctx context.Context, w http.ResponseWriter, r *http.Request, namespace, service string) error {
	q := r.URL.Query()
	t := Target{Namespace: namespace, Service: service, Protocol: q.Get("protocol"), Node: q.Get("node")}
	if !q.Has("port") { // the client only asks for the list of ports
		ports, err := s.Services.Ports(t)
		if err == nil {
			w.Header().Set("Content-Type", "application/json")
			_ = json.NewEncoder(w).Encode(ports) // an error means that the client has gone
		}
		return err
	}

	port, err := strconv.ParseUint(q.Get("port"), 10, 16)
	t.Port = uint16(port)
	knownProtocol := t.Protocol == "tcp" || t.Protocol == "udp"
	if err != nil || !knownProtocol || r.Header.Get("Upgrade") != upgradeProtocol {
		return ErrBadRequest
	}
	if !s.adjustConnCount(namespace, 1) {
		return ErrTooManyConnections
	}
	defer s.adjustConnCount(namespace, -1)

	backend, err := s.Services.Dial(r.Context(), t)
	if err != nil {
		return err
	}
	defer backend.Close()

	conn, buffered, err := http.NewResponseController(w).Hijack()
	if err != nil {
		return ErrBadRequest
	}

	// A write error needs no check here, because the copying below then fails too.
	fmt.Fprintf(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: %s\r\n\r\n", upgradeProtocol)

	// When ctx is canceled, keep the connection open for another shutdownGracePeriod.
	open, end := context.WithCancel(context.WithoutCancel(ctx))
	defer end()
	defer context.AfterFunc(ctx, func() { time.AfterFunc(shutdownGracePeriod, end) })()

	client := upgradedConn{Conn: conn, reader: buffered}
	if t.Protocol == "tcp" {
		portforward.Pipe(open, client, backend.(portforward.Stream), portforward.UntrustedHalfCloseTimeout)
	} else {
		portforward.PipeDatagrams(open, newDatagramConn(client), backend)
	}
	return nil
}

// adjustConnCount changes the number of a namespace's connections, unless that would exceed a limit.
func (s *Server) adjustConnCount(namespace string, change int) bool {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.openConns+change > maxConnections || s.connsByNamespace[namespace]+change > maxConnectionsPerNamespace {
		return false
	}
	if s.connsByNamespace == nil {
		s.connsByNamespace = map[string]int{}
	}

	s.openConns += change
	s.connsByNamespace[namespace] += change
	if s.connsByNamespace[namespace] == 0 {
		delete(s.connsByNamespace, namespace)
	}
	return true
}

// MaxUDPClients is how many UDP clients one forwarded port should serve. Each client needs its own tunnel, and tunnels
// are limited per namespace.
const MaxUDPClients = maxConnectionsPerNamespace / 8
