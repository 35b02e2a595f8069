package podcontrol

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"net/url"
	"slices"
	"strconv"

	"minato/internal/inspect/explain"
	"minato/internal/inspect/report"
	"minato/internal/model"
	"minato/internal/sys/controlsocket"
)

// handleInspect writes one piece of the node's state as JSON. subject is a constant such as report.InspectPools.
func (s *Server) handleInspect(_ context.Context, subject string, params url.Values, w io.Writer) error {
	out := json.NewEncoder(w)
	if subject == report.InspectPools {
		return out.Encode(s.process.Load().poolConfig())
	}
	if subject == report.InspectConnections {
		conns, err := s.process.Load().listConnections(params.Get("port"))
		return errors.Join(err, out.Encode(conns))
	}

	// The remaining subjects need the proxy component.
	p, err := s.requireProxyProcess()
	if err != nil {
		return err
	}
	if subject == report.InspectMachine {
		m, err := p.readKernelSettings()
		return errors.Join(err, out.Encode(m))
	}
	if subject != report.InspectKernel && subject != report.InspectListens {
		return fmt.Errorf("this agent cannot inspect %q; update minato: %w", subject, controlsocket.ErrNotFound)
	}

	f, client, err := parseFrontendParams(params)
	if err != nil {
		return fmt.Errorf("read the parameters: %w", err)
	}
	if subject == report.InspectListens {
		listening, err := p.Node.Netns().IsListening(f.Addr, uint8(f.Protocol))
		return errors.Join(err, out.Encode(listening))
	}

	kernelState, err := p.Node.ReadFrontend(f, client)
	return errors.Join(err, out.Encode(kernelState))
}

// parseFrontendParams parses a frontend and an optional client address from query parameters.
func parseFrontendParams(params url.Values) (f explain.Frontend, client netip.Addr, err error) {
	f.Service = explain.ParseObjectName(params.Get("service"))
	if params.Get("scope") == model.Inside.String() {
		f.Scope = model.Inside
	} else {
		f.Scope = model.Outside
	}

	protocol, err := strconv.ParseUint(params.Get("protocol"), 10, 8)
	if err != nil {
		return f, client, err
	}

	f.Protocol = model.Protocol(protocol)
	f.IsNodePort = params.Get("nodePort") == "true"
	if f.Addr, err = netip.ParseAddrPort(params.Get("address")); err != nil {
		return f, client, err
	}

	err = client.UnmarshalText([]byte(params.Get("client")))
	if client.IsValid() && client.Is6() != f.Addr.Addr().Is6() {
		err = errors.New("the client and the address have different IP families")
	}
	return f, client, err
}

// poolConfig returns the load balancer pools for the CLI. It returns nil if any pool comes from an IPAddressPool
// object, because the CLI reads those from the API.
func (p *Process) poolConfig() *report.Pools {
	if p.Node == nil {
		return nil
	}

	s := p.Node.Snapshot()
	isFromObject := func(p model.Pool) bool { return p.Object.Kind == "IPAddressPool" }
	lb := s.LoadBalancing
	if lb == nil || len(lb.Pools) == 0 || slices.ContainsFunc(lb.Pools, isFromObject) {
		return nil
	}

	pools := &report.Pools{LoadBalancing: *lb, NodeLabels: map[string]map[string]string{}}
	for n := range s.Nodes() {
		if len(n.Labels) > 0 {
			pools.NodeLabels[n.Name] = n.Labels
		}
	}
	return pools
}

// listConnections lists the TCP connections from the node to a port.
func (p *Process) listConnections(port string) (conns []report.Connection, err error) {
	number, err := strconv.ParseUint(port, 10, 16)
	if err != nil {
		return nil, fmt.Errorf("read the port: %w", err)
	}
	if p.Node == nil {
		return nil, errNotServing
	}
	err = p.Node.Netns().ForEachConnection(uint16(number), func(local uint16, remote netip.Addr) {
		conns = append(conns, report.Connection{LocalPort: local, Remote: remote})
	})
	return conns, err
}
