//go:build linux

package connections

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	cli "minato/internal/cli/client"
)

const (
	tick = 200 * time.Millisecond
	// waitLimit is far more than anything needs, even after TCP has backed off for a minute.
	waitLimit = 2 * time.Minute

	lastingPerRoute = 3 // TCP connections that only the cluster can end
)

// pass lets time go by, while clients come and go and are checked.
func (w *world) pass(duration time.Duration) {
	w.t.Helper()
	for end := time.Now().Add(duration); time.Now().Before(end); {
		w.openAtRandom()
		time.Sleep(min(tick, time.Until(end)))
		w.check()
	}
}

// await passes time until a condition returns nil.
func (w *world) await(what string, condition func() error) {
	w.t.Helper()
	began := time.Now()
	for err := condition(); err != nil; err = condition() {
		if time.Since(began) > waitLimit+w.lan.lag(began, time.Now()) {
			w.t.Fatalf("waited since %s until %s: %v", clock(began), what, err)
		}
		w.pass(tick + time.Since(began)/10)
	}
	if took := time.Since(began); took > 3*time.Second {
		w.record("  waited %s until %s", took.Round(time.Second), what)
	}
}

// settle waits until the cluster has digested an action, and checks everything that should be true then.
func (w *world) settle() {
	w.t.Helper()
	w.awaitAnnouncers()
	w.awaitClients()

	w.await("status agrees with ARP", w.compareStatus)
	w.await("flows agrees with the clients", w.compareFlows)
	for range 2 {
		if r := w.routes[w.random.IntN(len(w.routes))]; !r.paused {
			w.await("explain agrees with new connections "+r.String(), func() error { return w.compareExplain(r) })
		}
	}
}

func (w *world) awaitAnnouncers() {
	w.t.Helper()
	w.await("one node answers ARP for each IP", func() error {
		_, err := w.announcers()
		return err
	})
}

// announcers returns the name of the node that answers ARP for each IP.
func (w *world) announcers() (map[netip.Addr]string, error) {
	w.must(w.lan.askARP(w.addresses()))
	w.pass(2 * tick)

	announcers := map[netip.Addr]string{}
	for _, r := range w.routes {
		if r.from != nil {
			continue
		}

		vip := r.service.vip()
		nodes := w.lan.repliers(vip)
		switch {
		case len(nodes) == 0 && r.paused && r.service.edge:
		case len(nodes) != 1, r.service.edge && nodes[0] != edgeNode:
			return nil, fmt.Errorf("the nodes %v answer for %s", nodes, vip)
		default:
			announcers[vip] = w.nodes[nodes[0]-1].name
		}
	}
	return announcers, nil
}

// awaitClients waits until every dead connection has ended, every other one has been answered again, and every route
// has its lasting clients.
func (w *world) awaitClients() {
	w.t.Helper()
	began := time.Now()
	w.await("all clients are served", func() error {
		w.replenish()
		var waiting []error
		for _, c := range slices.Clone(w.conns) {
			if err := w.served(c, began); err != nil {
				c.wake()
				waiting = append(waiting, err)
			}
		}
		return errors.Join(waiting...)
	})
}

// served returns an error unless a client has been answered since a time, or is no longer of interest.
func (w *world) served(c *conn, since time.Time) error {
	state := c.current()
	if len(state.answers) == 0 && !c.expires.IsZero() {
		return nil
	}

	if state.err != nil {
		return fmt.Errorf("not yet judged: %s", c)
	}

	if c.network == "tcp" && len(state.answers) > 0 {
		switch f := w.fateOf(c, state.answers[0], time.Now()); {
		case f.doomed && f.deadline.IsZero():
			return nil
		case f.doomed:
			return fmt.Errorf("still open, although %s: %s", f.excuse, c)
		case f.excuse != "": // it would hide later faults, so a new connection takes its place
			w.conns = slices.DeleteFunc(w.conns, func(other *conn) bool { return other == c })
			w.tally["could have ended, because "+f.excuse]++
			c.close()
			return fmt.Errorf("being replaced: %s", c)
		}
	}

	if state.lastAnswer.Before(since) {
		return fmt.Errorf("no answer: %s", c)
	}
	return nil
}

// replenish opens the lasting clients that the routes lack.
func (w *world) replenish() {
	for _, r := range w.activeRoutes() {
		missing := map[string]int{"tcp": lastingPerRoute}
		if r.service.udp {
			missing["udp"] = 2
		}
		for _, c := range w.conns {
			if c.route == r && c.expires.IsZero() {
				missing[c.network]--
			}
		}

		for network, count := range missing {
			for range count {
				w.open(r, network, 0)
			}
		}
	}
}

// probe opens short connections, and returns when each has been answered or has failed.
func (w *world) probe(routes []*route, each int) (probes []*conn) {
	w.t.Helper()
	for _, r := range routes {
		for range each {
			probes = append(probes, w.open(r, "tcp", time.Nanosecond))
		}
	}

	w.await("new connections are answered or fail", func() error {
		for _, c := range probes {
			if state := c.current(); len(state.answers) == 0 && state.err == nil {
				return fmt.Errorf("no answer: %s", c)
			}
		}
		return nil
	})
	return probes
}

// expectNewConnections checks that all routes work again about a second after a node fell silent.
func (w *world) expectNewConnections(silentSince time.Time) {
	w.t.Helper()
	for time.Since(silentSince) < detection+reaction+w.lan.lag(silentSince, time.Now()) {
		w.pass(tick)
	}

	const repeatedSYN = time.Second
	for _, c := range w.probe(w.activeRoutes(), 3) {
		state := c.current()
		done := state.ended
		if len(state.answers) > 0 {
			done = state.answers[0].at
		}

		// An agent that the machine holds up is silent too, and addresses move again.
		undisturbed := w.lan.lag(c.opened.Add(-newNodeHold), done) < detection
		if undisturbed && (len(state.answers) == 0 || done.Sub(c.opened) >= repeatedSYN) {
			w.t.Errorf("a new connection was not answered at once: %s", c)
		}
	}
	w.check()
}

// minato runs a command of minato, and decodes the JSON objects that it prints. A command may fail and still print
// them, as status does while a node is dead.
func minato[T any](w *world, args ...string) (all []T, err error) {
	var out, problems bytes.Buffer
	root := cli.NewRoot(new(cli.Options))
	root.SetOut(&out)
	root.SetErr(&problems)
	root.SetArgs(append(args, "--kubeconfig", w.user.Kubeconfig, "-o", "json"))
	failure := root.ExecuteContext(w.t.Context())

	for decoder := json.NewDecoder(&out); ; {
		var object T
		err := decoder.Decode(&object)
		if errors.Is(err, io.EOF) && len(all) > 0 {
			return all, nil
		}
		if err != nil {
			return nil, fmt.Errorf("read the output of minato %s: %w: %v: %s", args, err, failure, &problems)
		}
		all = append(all, object)
	}
}

func (w *world) compareStatus() error {
	announcers, err := w.announcers()
	if err != nil {
		return err
	}
	printed, err := minato[struct {
		Healthy   bool
		Problems  []string
		Pods      []struct{ Name, State string }
		Addresses []struct {
			Address      netip.Addr
			Node, Reason string
			Announced    bool
		}
	}](w, "status")
	if err != nil {
		return err
	}

	status, claimed := printed[0], map[netip.Addr]string{}
	for _, a := range status.Addresses {
		if a.Announced {
			claimed[a.Address] = a.Node
		}
	}
	if !maps.Equal(claimed, announcers) {
		return fmt.Errorf("ARP is answered by %v, but the status is %+v", announcers, status)
	}
	if allServed := len(w.activeRoutes()) == len(w.routes); allServed && w.allAlive() && !status.Healthy {
		return fmt.Errorf("everything works, but the status is %+v", status)
	}
	return nil
}

func (w *world) allAlive() bool {
	return !slices.ContainsFunc(w.nodes, func(n *node) bool { return !n.alive() })
}

// compareFlows checks that each lasting TCP connection is listed with its entry node and its pod, and not as ended.
func (w *world) compareFlows() error {
	type flow struct {
		Node, Protocol, Service, BackendPod, State string
		Client                                     netip.AddrPort
	}
	printed, err := minato[flow](w, "flows")
	if err != nil {
		return err
	}
	byPort := map[int][]flow{}
	for _, f := range printed {
		byPort[int(f.Client.Port())] = append(byPort[int(f.Client.Port())], f)
	}

	for _, c := range w.conns {
		state := c.current()
		isLasting := c.network == "tcp" && c.expires.IsZero() && len(state.answers) > 0
		if !isLasting || w.fateOf(c, state.answers[0], time.Now()).excuse != "" {
			continue
		}

		first, listed := state.answers[0], byPort[c.port]
		right := slices.ContainsFunc(listed, func(f flow) bool {
			return f.Node == w.entryNode(c, first).name && f.Service == c.service.String() && f.BackendPod == first.pod
		})
		if !right || slices.ContainsFunc(listed, func(f flow) bool { return f.State == "ended" }) {
			return fmt.Errorf("flows lists %+v for %s", listed, c)
		}
	}
	return nil
}

// compareExplain checks that new connections reach exactly the pods that explain names.
func (w *world) compareExplain(r *route) error {
	from := "lan"
	if r.from != nil {
		from = "node/" + r.from.name
	}
	printed, err := minato[struct {
		Verdict, Service, Reason string
		Backends                 []struct{ Pod string }
	}](w, "explain", r.to().String(), "--from", from)
	if err != nil {
		return err
	}
	explained := printed[0]
	if explained.Verdict != "delivered" || explained.Service != r.service.String() {
		return fmt.Errorf("explain says %+v", explained)
	}

	var named, reached []string
	for _, b := range explained.Backends {
		named = append(named, b.Pod)
	}
	for _, c := range w.probe([]*route{r}, 8*len(named)) {
		state := c.current()
		if len(state.answers) == 0 {
			return fmt.Errorf("explain says %+v, but this has failed: %s", explained, c)
		}
		reached = append(reached, state.answers[0].pod)
	}

	slices.Sort(named)
	slices.Sort(reached)
	if reached = slices.Compact(reached); len(named) == 0 || !slices.Equal(named, reached) {
		return fmt.Errorf("explain names %s, but connections reach %s", named, reached)
	}

	// Only plain Local confines the connections to the pods of one node.
	usesAllPods := r.from != nil || !r.service.local || r.service.direct
	if ready := len(r.service.readyPods()); usesAllPods && len(reached) != ready {
		return fmt.Errorf("connections reach only %s of %d ready pods", strings.Join(reached, ", "), ready)
	}
	return nil
}
