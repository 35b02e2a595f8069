// Package zone serves the zone of --lan-zone at the addresses of this machine.
package zone

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"minato/internal/apply/status"
	"minato/internal/cluster/nodes"
	"minato/internal/dns/directive"
	"minato/internal/dns/lanzone"
	"minato/internal/dns/listen"
	"minato/internal/dns/server"
	"minato/internal/run/instance"
	"minato/internal/run/lifecycle"
	"minato/internal/run/progress"
	"minato/internal/source"
	"minato/internal/sys/handover"
	"minato/internal/sys/netns"
	"minato/internal/sys/wake"
)

// retryInterval is how often a port of the zone is tried again.
const retryInterval = 2 * time.Second

// Server serves the zone. Set its exported fields, and call Start.
type Server struct {
	Instance instance.Instance
	Settings instance.Config
	Source   *source.Builder
	Sockets  *handover.Set
	Board    *status.Board
	Log      *slog.Logger

	zone    atomic.Pointer[lanzone.Zone]
	serving map[netip.Addr]func() // each function stops the server at its address
}

// Start returns when the zone is served, or the board says why not. A taken port does not end the start: the cluster
// works without the zone.
func (z *Server) Start(p *lifecycle.Process, waitLimit time.Duration) error {
	name, _ := z.Settings.Zone()
	if name == "" {
		return nil
	}

	owners, err := z.Instance.LoadZoneOwners()
	if err != nil {
		z.Log.Warn("cannot read the owners of names in the LAN zone; the oldest objects get them", "error", err)
	}

	zone, err := lanzone.New(name, owners)
	if err != nil {
		return err
	}

	z.serving = map[netip.Addr]func(){}
	known, tried := make(chan struct{}), make(chan struct{})
	await := func(done chan struct{}) error {
		return progress.RunWithTimeout("the names of --lan-zone", waitLimit, func() error {
			select {
			case <-done:
				return nil
			case <-p.Context().Done():
				return context.Cause(p.Context())
			}
		})
	}

	p.Run("names of the LAN zone", func(ctx context.Context) error {
		return z.follow(ctx, zone, sync.OnceFunc(func() { close(known) }))
	})

	if err := await(known); err != nil { // until then, a replaced process answers alone
		return err
	}

	p.Serve("LAN zone", func(ctx context.Context) error { return z.serve(ctx, sync.OnceFunc(func() { close(tried) })) })
	return await(tried)
}

// follow keeps the names up to date, and calls known whenever they are.
func (z *Server) follow(ctx context.Context, zone *lanzone.Zone, known func()) error {
	changed, unsubscribe := z.Source.Subscribe()
	defer unsubscribe()

	for {
		if s := z.Source.Current(); s.Complete && s.IngressesSynced && s.GatewayAPI.Synced {
			before := zone
			zone = zone.Next(s)
			if zone.ContestedOwnersChanged(before) {
				z.recordContested(zone.ContestedOwners())
			}
			z.zone.Store(zone)
			known()
		}

		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		}
	}
}

// recordContested saves the owners of the names that several namespaces ask for. It reports only the first one, because
// anybody can make many.
func (z *Server) recordContested(owners map[string]string) {
	if err := z.Instance.SaveZoneOwners(owners); err != nil {
		z.Log.Warn("cannot save the owners of names in the LAN zone", "error", err)
	}
	var found []status.Observation
	if len(owners) > 0 {
		name := slices.Min(slices.Collect(maps.Keys(owners)))
		found = append(found, status.Observation{
			Part: "dns",
			Text: fmt.Sprintf("several namespaces ask for the name %s, "+
				"and DNS answers for namespace %s; choose another name in the others", name, owners[name]),
		})
	}
	z.Board.SetFindings("names of the LAN zone", found...)
}

// serve keeps a server at each address of the zone, and calls tried after each attempt.
func (z *Server) serve(ctx context.Context, tried func()) error {
	var watching sync.WaitGroup
	defer watching.Wait()

	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)

	moved := wake.New()
	if z.Settings.LANAccess && !z.Settings.HostIsNode { // a Host node starts again when it moves
		watching.Go(func() { fail(nodes.WatchMachine(ctx, moved.Notify)) })
	}

	for ctx.Err() == nil {
		var retry <-chan time.Time
		problems := z.listen(ctx, fail)
		if len(problems) > 0 {
			retry = time.After(retryInterval)
		}
		z.Board.SetFindings("LAN zone", problems...)
		tried()
		select {
		case <-ctx.Done():
		case <-moved:
		case <-retry:
		}
	}

	for _, stop := range z.serving {
		stop()
	}

	if err := context.Cause(ctx); !errors.Is(err, context.Canceled) {
		return err
	}
	return nil
}

// listen starts the servers that are missing, and stops those at addresses that the machine has lost.
func (z *Server) listen(ctx context.Context, fail func(error)) (problems []status.Observation) {
	name, port := z.Settings.Zone()
	addrs := z.addrs()
	for a, stop := range z.serving {
		if !slices.Contains(addrs, a) {
			stop()
			delete(z.serving, a)
		}
	}

	answer := server.Authority(func(q directive.Query) *directive.Reply { return z.zone.Load().Answer(q) })
	for _, a := range addrs {
		if z.serving[a] != nil {
			continue
		}

		socks, err := listen.Open(ctx, listen.Config{
			Addrs:             []netip.Addr{a},
			Port:              port,
			AddrsExist:        true,
			UDPSocketsPerAddr: 1,
			Handover:          z.Sockets,
			Log:               z.Log,
		})
		if errors.Is(err, listen.ErrPortInUse) {
			err = fmt.Errorf("another program has the port; stop it, or choose a free port, as in `minato up --replace "+
				"--lan-zone %s:%d`, and let your resolver forward the zone to that port", name, max(port+1, 5300))
		}

		if err != nil {
			problems = append(problems, status.Observation{
				Part:   "dns",
				Broken: true,
				Text:   fmt.Sprintf("the zone %s is not served at %s: %v", name, netip.AddrPortFrom(a, port), err),
			})
			continue
		}

		own, cancel := context.WithCancel(ctx)
		var running sync.WaitGroup
		running.Go(func() {
			if err := errors.Join(answer.Serve(own, socks, z.Log), socks.Close()); err != nil {
				fail(err)
			}
		})

		z.serving[a] = func() { cancel(); running.Wait() }
		z.Log.Info("dns: serving the LAN zone", "zone", name, "address", a, "port", port)
	}
	return problems
}

// addrs returns the addresses at which clients reach this machine.
func (z *Server) addrs() []netip.Addr {
	if z.Settings.HostIsNode {
		return z.Settings.Nodes[0].Addrs
	}

	all := z.Settings.HostAddrs()
	if !z.Settings.LANAccess {
		return all
	}

	for _, f := range z.Settings.Families {
		// An error means that the machine is offline in this family. WatchMachine says when that changes.
		if lan, err := nodes.FindMachineNetwork(netns.NS{}, f.IPv6, nodes.AddrPreference{}); err == nil {
			all = append(all, lan.Addr.Addr())
		}
	}
	return all
}
