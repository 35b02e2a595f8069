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

// handleProbe explains a connection, and then verifies the explanation by connecting from the client's network
// namespace.
func (c control) handleProbe(ctx context.Context, to string, q controlsocket.Query, notify func(string),
	w io.Writer) (exit int, err error) {
	query := explain.Query{To: to, From: q.From, Protocol: q.Protocol, Namespace: q.Namespace}
	result, err := c.explainQuery(ctx, query)
	if err != nil {
		return 0, err
	}

	// Without --from, explain assumes a hypothetical client pod, but a probe needs a real one. Pick one and explain again,
	// because its node and labels may change the result.
	if result.From.IsAnyPod {
		if pod := c.pickClientPod(ctx, result); pod != "" {
			notify("using pod " + pod + " as the client (change with --from)")
			query.From = "pod/" + pod
			if result, err = c.explainQuery(ctx, query); err != nil {
				return 0, err
			}
		}
	}

	// A failure is recorded in result too, so result is printed even if err is set.
	prober, err := c.newProber(ctx, result.From)
	prober.Notify = notify
	if err != nil {
		err = liveprobe.RecordFailure(&result, err)
	} else {
		err = liveprobe.Probe(ctx, &result, prober, func(to string) (explain.Result, error) {
			query.To = to
			return c.explainQuery(ctx, query)
		})
	}

	if q.Output != controlsocket.OutputText {
		return result.ExitCode(q.Strict), errors.Join(err, controlsocket.Encode(w, q.Output, result))
	}
	return result.ExitCode(q.Strict), errors.Join(err, printer.WriteResult(w, result, requestedLayout(q)))
}

// pickClientPod returns a running pod in the client's namespace to probe from, or "" if there is none. It prefers pods
// that use the cluster DNS, and then pods that are not backends of the target.
func (c control) pickClientPod(ctx context.Context, r explain.Result) (name string) {
	bestRank := -1
	for _, p := range c.NewPodLookup(ctx).PodsInNamespace(r.From.Namespace) {
		if p.Phase != "Running" || p.HostNetwork || !p.Addr.IsValid() || c.Fleet.IsFrozen(p.Node) {
			continue
		}

		rank := 0
		qualifiedName := p.Namespace + "/" + p.Name
		if strings.HasPrefix(p.DNSPolicy, "ClusterFirst") {
			rank += 2
		}
		if !slices.ContainsFunc(r.Backends, func(b explain.Backend) bool { return b.Pod == qualifiedName }) {
			rank++
		}
		if rank > bestRank {
			bestRank = rank
			name = qualifiedName
		}
	}
	return name
}

// newProber returns a prober that connects from the client's network namespace. Probes from a node use the host's
// resolver.
func (c control) newProber(ctx context.Context, from explain.Origin) (liveprobe.LocalProber, error) {
	prober := liveprobe.LocalProber{
		From:             "this machine",
		Dial:             netns.NS{}.DialContext,
		ReadSocketTables: c.readPodSocketTables,
		DialInPod:        c.dialInPod,
	}

	switch {
	case from.IsAnyPod: // --from is not set, and handleProbe found no running pod to probe from
		return prober, fmt.Errorf("no pod runs in namespace %s; start one, or choose a client with --from", from.Namespace)
	case strings.Contains(from.Name, "/"): // a pod, as NAMESPACE/NAME
		network, err := c.podNetworkByName(ctx, from.Name)
		if err != nil {
			return prober, err
		}

		prober.From = "the network namespace of pod " + from.Name
		prober.Dial = netns.FromPath(network.Netns).DialContext
		resolvConf, resolvErr := readFileLimited(network.ResolvConf)
		hosts, hostsErr := readFileLimited(network.Hosts)
		prober.ResolverFiles = &liveprobe.ResolverFiles{ResolvConf: resolvConf, Hosts: hosts}
		return prober, cmp.Or(resolvErr, hostsErr)
	case from.Kind == "node":
		n, err := c.Fleet.LookupNode(from.Node)
		if err != nil {
			return prober, err
		}
		prober.From = "the network namespace of " + n.Name
		prober.Dial = netns.FromPath(n.Netns).DialContext
	}
	return prober, nil
}

// dialInPod connects from the network namespace of a pod given as NAMESPACE/NAME.
func (c control) dialInPod(ctx context.Context, pod, protocol, address string) (net.Conn, error) {
	network, err := c.podNetworkByName(ctx, pod)
	if err != nil {
		return nil, err
	}
	return netns.FromPath(network.Netns).DialContext(ctx, protocol, address)
}
