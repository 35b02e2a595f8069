//go:build linux

package doctor

import (
	"bytes"
	"context"
	"encoding/json"
	"net/url"
	"slices"
	"time"

	"minato/internal/sys/controlsocket"
)

// InstanceFindings asks the running instance for its status, over the control socket. It returns the problems and
// warnings of those components that depend on the machine.
func InstanceFindings(ctx context.Context, socket string) (findings []Finding) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()

	var body bytes.Buffer
	var status struct {
		Problems []struct {
			Part  string `json:"part"`
			Error string `json:"error"`
		} `json:"problems"`
		Warnings []struct {
			Part  string `json:"part"`
			Error string `json:"error"`
		} `json:"warnings"`
	}

	_, err := controlsocket.NewClient(socket).Get(ctx, "/status", url.Values{"output": {"json"}}, &body)
	if err == nil {
		err = json.Unmarshal(body.Bytes(), &status)
	}
	if err != nil {
		return []Finding{{Check: "host", Level: Warn, Message: "cannot be checked: " + err.Error(), Fix: "see minato status"}}
	}

	for i, p := range append(status.Problems, status.Warnings...) {
		f := Finding{Check: p.Part, Level: Warn, Message: p.Error, Fix: "fix the cause, then check minato status"}
		if i < len(status.Problems) {
			f.Level = Fail
		}
		if slices.Contains([]string{"host", "network", "certificates", "store", "registries"}, p.Part) {
			findings = append(findings, f)
		}
	}
	return findings
}
