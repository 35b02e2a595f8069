package control

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"

	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/printer"
	"minato/internal/inspect/liveprobe"
	"minato/internal/sys/controlsocket"
	"minato/internal/sys/netns"
)

// probe is explain with the real connection, which this process makes from the client's network namespace.
func (c control) probe(ctx context.Context, to string, q controlsocket.Query, say func(string),
	w io.Writer) (exit int, err error) {
	question := explain.Query{To: to, From: q.From, Protocol: q.Protocol, Namespace: q.Namespace}
	r, err := c.explanation(ctx, question)
	if err != nil {
		return 0, err
	}

	if r.From.Assumed {
		if pod := c.anyPod(ctx, r); pod != "" { // its node and labels may give another answer
			say("using pod " + pod + " as the client (change with --from)")
			question.From = "pod/" + pod
			if r, err = c.explanation(ctx, question); err != nil {
				return 0, err
			}
		}
	}

	prober, err := c.prober(ctx, r.From)
	prober.Notify = say
	if err != nil {
		err = liveprobe.RecordFailure(&r, err)
	} else {
		err = liveprobe.Probe(ctx, &r, prober, func(to string) (explain.Result, error) {
			question.To = to
			return c.explanation(ctx, question)
		})
	}

	if q.Output != controlsocket.OutputText {
		return r.ExitCode(q.Strict), errors.Join(err, controlsocket.Encode(w, q.Output, r))
	}
	return r.ExitCode(q.Strict), errors.Join(err, printer.WriteResult(w, r, layoutOf(q)))
}

// anyPod returns an ordinary running pod of the origin's namespace, if possible one that is not a backend.
func (c control) anyPod(ctx context.Context, r explain.Result) (name string) {
	best := -1
	for _, p := range c.Pods(ctx).PodsInNamespace(r.From.Namespace) {
		if p.Phase != "Running" || p.HostNetwork || !p.Addr.IsValid() || c.Fleet.IsFrozen(p.Node) {
			continue
		}

		rank := 0
		full := p.Namespace + "/" + p.Name
		if strings.HasPrefix(p.DNSPolicy, "ClusterFirst") {
			rank += 2
		}
		if !slices.ContainsFunc(r.Backends, func(b explain.Backend) bool { return b.Pod == full }) {
			rank++
		}
		if rank > best {
			best = rank
			name = full
		}
	}
	return name
}

// prober returns a prober in the network namespace of an origin. Nodes use the resolver of this machine.
func (c control) prober(ctx context.Context, from explain.Origin) (liveprobe.LocalProber, error) {
	d := liveprobe.LocalProber{
		From:             "this machine",
		Dial:             netns.NS{}.DialContext,
		ReadSocketTables: c.socketTables,
		DialInPod:        c.dialInPod,
	}

	switch {
	case from.Assumed:
		return d, fmt.Errorf("no pod runs in namespace %s; start one, or choose a client with --from", from.Namespace)
	case strings.Contains(from.Name, "/"):
		network, err := c.podNetwork(ctx, from.Name)
		if err != nil {
			return d, err
		}
		d.From, d.Dial = "the network namespace of pod "+from.Name, netns.FromPath(network.Netns).DialContext
		resolvConf, resolvErr := readBeginning(network.ResolvConf)
		hosts, hostsErr := readBeginning(network.Hosts)
		d.ResolverFiles = &liveprobe.ResolverFiles{ResolvConf: resolvConf, Hosts: hosts}
		return d, cmp.Or(resolvErr, hostsErr)
	case from.Kind == "node":
		n, err := c.Fleet.LookupNode(from.Node)
		if err != nil {
			return d, err
		}
		d.From, d.Dial = "the network namespace of "+n.Name, netns.FromPath(n.Netns).DialContext
	}
	return d, nil
}

// dialInPod connects from the network namespace of a pod, which is NAMESPACE/NAME.
func (c control) dialInPod(ctx context.Context, pod, protocol, address string) (net.Conn, error) {
	network, err := c.podNetwork(ctx, pod)
	if err != nil {
		return nil, err
	}
	return netns.FromPath(network.Netns).DialContext(ctx, protocol, address)
}
