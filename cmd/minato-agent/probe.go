package main

import (
	"context"
	"flag"
	"os"

	"minato/internal/inspect/liveprobe"
	"minato/internal/inspect/verify/probe"
)

// probeMode holds the flags that `minato verify` and `minato explain --probe` use to run this binary as a probe in a
// container.
type probeMode struct {
	server, client bool
	ports, request string
}

func addProbeFlags(fs *flag.FlagSet) *probeMode {
	m := new(probeMode)
	fs.BoolVar(&m.server, "probe-server", false,
		"run as a probe server, which only replies with this pod's name and the client IP")
	fs.StringVar(&m.ports, "probe-ports", "8080/tcp,8080/udp", "comma-separated `ports` of --probe-server")
	fs.BoolVar(&m.client, "probe-client", false, "run the probes read from standard input, print the results and exit")
	fs.StringVar(&m.request, liveprobe.RequestFlag, "",
		"make the connection that this `JSON` describes, print the result and exit")
	return m
}

func (m *probeMode) run(ctx context.Context) error {
	if m.request != "" {
		return liveprobe.HandleRequest(ctx, m.request, os.Stdout)
	}
	if m.client {
		return probe.HandleRequest(ctx, os.Stdin, os.Stdout)
	}

	name := os.Getenv("POD_NAME")
	if name == "" {
		name, _ = os.Hostname()
	}
	return probe.Serve(ctx, name, splitList(m.ports))
}
