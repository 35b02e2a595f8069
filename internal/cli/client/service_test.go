package client

import (
	"fmt"
	"strings"
	"testing"

	"minato/internal/sys/tunnel"
)

func TestServiceRefusesWrongArguments(t *testing.T) {
	for line, want := range map[string]string{
		"service pod/web":            "write NAME or gateway/NAME",
		"service gateway/":           "write NAME or gateway/NAME",
		"service web --port 0":       "must be LOCAL or LOCAL:PORT",
		"service web --port 1:2:3":   "must be LOCAL or LOCAL:PORT",
		"service web --port 1:70000": "must be LOCAL or LOCAL:PORT",
		"service web --port 8080":    "--port is only for a cluster",
		"service web --node node1":   "--node is only for a cluster",
	} {
		if _, err := execute(strings.Fields(line)...); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v", line, err)
		}
	}
}

func TestLocalPortsAreForTheFirstPortOrANamedOne(t *testing.T) {
	for want, chosen := range map[string][]portMapping{
		"map[80:8080 443:8443] <nil>": {{8443, 443}, {8080, 0}},
		"no usable port 81":           {{8080, 81}},
		"given twice for port 80":     {{8080, 0}, {8081, 80}},
	} {
		locals, err := assignPorts([]tunnel.Port{{Port: 80}, {Port: 443}}, chosen)
		if got := fmt.Sprint(locals, " ", err); !strings.Contains(got, want) {
			t.Errorf("%v: got %s, want %s", chosen, got, want)
		}
	}
}
