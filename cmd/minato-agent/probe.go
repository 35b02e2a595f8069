package main

import (
	"context"
	"flag"
	"os"

	"minato/internal/inspect/liveprobe"
	"minato/internal/inspect/verify/probe"
)

// probeFlags holds the flags that `minato verify` and `minato explain --probe` use to run this binary as a probe in a
// container.
type probeFlags struct {
	runServer, runClient     bool
	serverPorts, requestJSON string
}

func addProbeFlags(fs *flag.FlagSet) *probeFlags {
	m := new(probeFlags)
	fs.BoolVar(&m.runServer, "probe-server", false,
		"run as a probe server, which only replies with this pod's name and the client IP")
	fs.StringVar(&m.serverPorts, "probe-ports", "8080/tcp,8080/udp", "comma-separated `ports` of --probe-server")
	fs.BoolVar(&m.runClient, "probe-client", false, "run the probes read from standard input, print the results and exit")
	fs.StringVar(&m.requestJSON, liveprobe.RequestFlag, "",
		"make the connection that this `JSON` describes, print the result and exit")
	return m
}

func (m *probeFlags) run(ctx context.Context) error {
	if m.requestJSON != "" {
		return liveprobe.HandleRequest(ctx, m.requestJSON, os.Stdout)
	}
	if m.runClient {
		return probe.HandleRequest(ctx, os.Stdin, os.Stdout)
	}

	name := os.Getenv("POD_NAME")
	if name == "" {
		name, _ = os.Hostname()
	}
	return probe.Serve(ctx, name, splitList(m.serverPorts))
}
