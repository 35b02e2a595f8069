package main

import (
	"flag"
	"strings"
	"testing"

	"minato/internal/agent"
	"minato/test/kit/promises"
)

func TestPromisesOfFlags(t *testing.T) {
	today := promises.Set{}
	fs := newFlagSet(new(agent.Config))
	addActionFlags(fs)
	addProbeFlags(fs)
	fs.VisitAll(func(f *flag.Flag) {
		today.Add("minato-agent", "--"+f.Name)
		for _, value := range splitList(f.DefValue) {
			if f.Name != "node-name" { // the default is this machine's name
				today.Add("minato-agent", "--"+f.Name+"="+value)
			}
		}
		if _, err := read(t, f.Name+": x"); err == nil || strings.Contains(err.Error(), "set "+f.Name+" to") {
			today.Add("keys of minato-agent --config", f.Name)
		}
	})
	promises.Keep(t, "minato-agent", today)
}
