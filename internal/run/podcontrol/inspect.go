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

// inspect writes one fact about the node as JSON; package report lists them.
func (s *Server) inspect(_ context.Context, what string, v url.Values, w io.Writer) error {
	out := json.NewEncoder(w)
	if what == report.InspectPools {
		return out.Encode(s.process.Load().pools(v.Has("bgp")))
	}
	if what == report.InspectConnections {
		all, err := s.process.Load().connections(v.Get("port"))
		return errors.Join(err, out.Encode(all))
	}

	p, err := s.proxy()
	if err != nil {
		return err
	}
	if what == report.InspectMachine {
		m, err := p.machine()
		return errors.Join(err, out.Encode(m))
	}
	if what != report.InspectKernel && what != report.InspectListens {
		return fmt.Errorf("this agent cannot inspect %q; update minato: %w", what, controlsocket.ErrNotFound)
	}

	f, client, err := parameters(v)
	if err != nil {
		return fmt.Errorf("read the parameters: %w", err)
	}
	if what == report.InspectListens {
		yes, err := p.Node.Netns().IsListening(f.Addr, uint8(f.Protocol))
		return errors.Join(err, out.Encode(yes))
	}

	held, err := p.Node.ReadFrontend(f, client)
	return errors.Join(err, out.Encode(held))
}

// parameters reads a frontend, and a client if there is one.
func parameters(v url.Values) (f explain.Frontend, client netip.Addr, err error) {
	f.Service = explain.ParseObjectName(v.Get("service"))
	if v.Get("scope") == model.Inside.String() {
		f.Scope = model.Inside
	} else {
		f.Scope = model.Outside
	}

	protocol, err := strconv.ParseUint(v.Get("protocol"), 10, 8)
	if err != nil {
		return f, client, err
	}

	f.Protocol, f.NodePort = model.Protocol(protocol), v.Get("nodePort") == "true"
	if f.Addr, err = netip.ParseAddrPort(v.Get("address")); err != nil {
		return f, client, err
	}

	err = client.UnmarshalText([]byte(v.Get("client")))
	if client.IsValid() && client.Is6() != f.Addr.Addr().Is6() {
		err = errors.New("the client and the address have different IP families")
	}
	return f, client, err
}

// pools returns the configuration of load balancers, unless a client can read it from the custom resources.
func (p *Process) pools(bgp bool) *report.Pools {
	if p.Node == nil {
		return nil
	}

	s := p.Node.Snapshot()
	withheld := func(p model.Pool) bool { return p.Object.Kind == "IPAddressPool" || (p.Advertised && !bgp) }
	l := s.LoadBalancing
	if l == nil || len(l.Pools) == 0 || slices.ContainsFunc(l.Pools, withheld) {
		return nil
	}

	pools := &report.Pools{LoadBalancing: *l, NodeLabels: map[string]map[string]string{}}
	for n := range s.Nodes() {
		if len(n.Labels) > 0 {
			pools.NodeLabels[n.Name] = n.Labels
		}
	}
	return pools
}

// connections lists the TCP connections from the node to a port.
func (p *Process) connections(port string) (all []report.Connection, err error) {
	number, err := strconv.ParseUint(port, 10, 16)
	if err != nil {
		return nil, fmt.Errorf("read the port: %w", err)
	}
	if p.Node == nil {
		return nil, errNotServing
	}
	err = p.Node.Netns().ForEachConnection(uint16(number), func(local uint16, remote netip.Addr) {
		all = append(all, report.Connection{LocalPort: local, Remote: remote})
	})
	return all, err
}
