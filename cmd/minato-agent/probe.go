package main

import (
	"context"
	"flag"
	"os"

	"minato/internal/inspect/attempt"
	"minato/internal/inspect/verify/probe"
)

// probeMode holds the flags with which `minato verify` and `explain --probe` run this program in containers.
type probeMode struct {
	server, client bool
	ports, order   string
}

func probeFlags(fs *flag.FlagSet) *probeMode {
	m := new(probeMode)
	fs.BoolVar(&m.server, "probe-server", false, "only tell each client the name of this pod and the client's address")
	fs.StringVar(&m.ports, "probe-ports", "8080/tcp,8080/udp", "`ports` of --probe-server, with commas between them")
	fs.BoolVar(&m.client, "probe-client", false, "carry out the probes on standard input, print the results and exit")
	fs.StringVar(&m.order, attempt.OrderFlag, "",
		"make the connection that this `JSON` describes, print the result and exit")
	return m
}

func (m *probeMode) run(ctx context.Context) error {
	if m.order != "" {
		return attempt.Obey(ctx, m.order, os.Stdout)
	}
	if m.client {
		return probe.Answer(ctx, os.Stdin, os.Stdout)
	}
	name := os.Getenv("POD_NAME")
	if name == "" {
		name, _ = os.Hostname()
	}
	return probe.Serve(ctx, name, elements(m.ports))
}
