// Package zone serves the DNS zone configured with --lan-zone on the host's addresses.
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
	"minato/internal/run/progress"
	"minato/internal/source"
	"minato/internal/sys/handover"
	"minato/internal/sys/lifecycle"
	"minato/internal/sys/netns"
	"minato/internal/sys/wake"
)

// retryInterval is the delay before retrying a listener that failed to open.
const retryInterval = 2 * time.Second

// Server serves the zone. Set its exported fields, and call Start.
type Server struct {
	Instance instance.Instance
	Settings instance.Config
	Source   *source.Builder
	Sockets  *handover.Set
	Board    *status.Board
	Log      *slog.Logger

	zone       atomic.Pointer[lanzone.Zone]
	stopByAddr map[netip.Addr]func() // each function stops the server at its address
}

// Start starts the DNS server, and returns after its first attempt to listen. A port that is in use is shown on the
// status board but is not an error, because the cluster works without the zone.
func (z *Server) Start(p *lifecycle.Process, timeout time.Duration) error {
	name := z.Settings.LANZoneName()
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

	z.stopByAddr = map[netip.Addr]func(){}
	synced, attempted := make(chan struct{}), make(chan struct{})
	await := func(done chan struct{}) error {
		return progress.RunWithTimeout("the names of --lan-zone", timeout, func() error {
			select {
			case <-done:
				return nil
			case <-p.Context().Done():
				return context.Cause(p.Context())
			}
		})
	}

	p.Run("names of the LAN zone", func(ctx context.Context) error {
		return z.watchNames(ctx, zone, sync.OnceFunc(func() { close(synced) }))
	})

	// Listen only once the names are known. During a replacement, the old process answers queries until then.
	if err := await(synced); err != nil {
		return err
	}

	p.Serve("LAN zone", func(ctx context.Context) error {
		return z.serve(ctx, sync.OnceFunc(func() { close(attempted) }))
	})
	return await(attempted)
}

// watchNames rebuilds the zone from each fully synced snapshot, and calls onSynced after every rebuild.
func (z *Server) watchNames(ctx context.Context, zone *lanzone.Zone, onSynced func()) error {
	changed, unsubscribe := z.Source.Subscribe()
	defer unsubscribe()

	for {
		if s := z.Source.Current(); s.Complete && s.IngressesSynced && s.GatewayAPI.Synced {
			before := zone
			zone = zone.Next(s)
			if zone.ContestedOwnersChanged(before) {
				z.recordContestedNames(zone.ContestedOwners())
			}
			z.zone.Store(zone)
			onSynced()
		}

		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		}
	}
}

// recordContestedNames saves which namespace owns each name that several namespaces claim. The status board shows only
// one such name, because any user could flood it with them.
func (z *Server) recordContestedNames(owners map[string]string) {
	if err := z.Instance.SaveZoneOwners(owners); err != nil {
		z.Log.Warn("cannot save the owners of names in the LAN zone", "error", err)
	}

	var findings []status.Observation
	if len(owners) > 0 {
		name := slices.Min(slices.Collect(maps.Keys(owners)))
		findings = append(findings, status.Observation{
			Subsystem: "dns",
			Text: fmt.Sprintf("several namespaces ask for the name %s, "+
				"and DNS answers for namespace %s; choose another name in the others", name, owners[name]),
		})
	}
	z.Board.SetFindings("names of the LAN zone", findings...)
}

// serve keeps a DNS server running on each listen address, until ctx is done or a server fails. It calls onAttempt
// after each attempt to open the listeners, whether or not that succeeded.
func (z *Server) serve(ctx context.Context, onAttempt func()) error {
	var watching sync.WaitGroup
	defer watching.Wait()

	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)

	addrsChanged := wake.New()
	if z.Settings.LANAccess && !z.Settings.HostIsNode { // with --host, an address change restarts the instance instead
		watching.Go(func() { fail(nodes.WatchMachine(ctx, addrsChanged.Notify)) })
	}

	for ctx.Err() == nil {
		var retry <-chan time.Time
		problems := z.reconcileListeners(ctx, fail)
		if len(problems) > 0 {
			retry = time.After(retryInterval)
		}
		z.Board.SetFindings("LAN zone", problems...)
		onAttempt()

		select {
		case <-ctx.Done():
		case <-addrsChanged:
		case <-retry:
		}
	}

	for _, stop := range z.stopByAddr {
		stop()
	}

	if err := context.Cause(ctx); !errors.Is(err, context.Canceled) {
		return err
	}
	return nil
}

// reconcileListeners starts missing servers, and stops the servers on addresses that the host no longer has. It returns
// a problem for each address on which it cannot listen. If a server fails later, it calls fail.
func (z *Server) reconcileListeners(ctx context.Context, fail func(error)) (problems []status.Observation) {
	name, port := z.Settings.LANZoneNameAndPort()
	addrs := z.listenAddrs()
	for a, stop := range z.stopByAddr {
		if !slices.Contains(addrs, a) {
			stop()
			delete(z.stopByAddr, a)
		}
	}

	authority := server.Authority(func(q directive.Query) *directive.Reply { return z.zone.Load().Answer(q) })
	for _, a := range addrs {
		if z.stopByAddr[a] != nil {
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
				Subsystem: "dns",
				Broken:    true,
				Text:      fmt.Sprintf("the zone %s is not served at %s: %v", name, netip.AddrPortFrom(a, port), err),
			})
			continue
		}

		serveCtx, cancel := context.WithCancel(ctx)
		var running sync.WaitGroup
		running.Go(func() {
			if err := errors.Join(authority.Serve(serveCtx, socks, z.Log), socks.Close()); err != nil {
				fail(err)
			}
		})

		z.stopByAddr[a] = func() {
			cancel()
			running.Wait()
		}
		z.Log.Info("dns: serving the LAN zone", "zone", name, "address", a, "port", port)
	}
	return problems
}

// listenAddrs returns the addresses at which clients reach this machine.
func (z *Server) listenAddrs() []netip.Addr {
	if z.Settings.HostIsNode {
		return z.Settings.Nodes[0].Addrs
	}

	addrs := z.Settings.HostAddrs()
	if !z.Settings.LANAccess {
		return addrs
	}

	for _, f := range z.Settings.Families {
		// Ignore errors: the host is offline in this IP family, and serve calls again when its addresses change.
		if lan, err := nodes.FindMachineNetwork(netns.NS{}, f.IPv6, nodes.AddrPreference{}); err == nil {
			addrs = append(addrs, lan.Addr.Addr())
		}
	}
	return addrs
}
