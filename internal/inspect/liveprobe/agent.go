package liveprobe

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"os"
	"time"

	"minato/internal/sys/wake"
)

// RequestFlag is the minato-agent flag that takes a ProbeRequest as JSON.
const RequestFlag = "probe-order"

// ProbeRequest tells a container with minato's image what to probe on a client's behalf. The image may be from a
// different release than the CLI, so fields may only be added.
type ProbeRequest struct {
	Delay           time.Duration `json:"Delay"`
	Steps           *Steps        `json:"Steps"`    // may be nil
	SocketsProtocol string        `json:"Protocol"` // if "tcp" or "udp", also return that protocol's socket tables
}

// ProbeResponse is the result of a ProbeRequest.
type ProbeResponse struct {
	Observations
	SocketTables string `json:"Tables"` // the content of /proc/net/PROTOCOL and PROTOCOL6
}

// HandleRequest runs the JSON-encoded ProbeRequest in text from this process, and writes a ProbeResponse to out.
func HandleRequest(ctx context.Context, text string, out io.Writer) error {
	var req ProbeRequest
	if err := json.Unmarshal([]byte(text), &req); err != nil {
		return fmt.Errorf("read the order: %w", err)
	}

	if err := wake.Sleep(ctx, req.Delay); err != nil {
		return err
	}

	var resp ProbeResponse
	if req.Steps != nil {
		prober := LocalProber{
			Notify:        func(string) {},
			Dial:          new(net.Dialer).DialContext,
			ResolverFiles: &ResolverFiles{ResolvConf: readFileHead("/etc/resolv.conf"), Hosts: readFileHead("/etc/hosts")},
		}
		observed, err := prober.Run(ctx, *req.Steps)
		if err != nil {
			return err
		}
		resp.Observations = observed
	}

	if req.SocketsProtocol == "tcp" || req.SocketsProtocol == "udp" {
		resp.SocketTables = readFileHead("/proc/net/"+req.SocketsProtocol) + "\n" +
			readFileHead("/proc/net/"+req.SocketsProtocol+"6")
	}
	return json.NewEncoder(out).Encode(resp)
}

// readFileHead returns the first 256 KiB of a file, or "" if it cannot be read. That is enough for /proc/net/tcp, which
// lists listening sockets first.
func readFileHead(name string) string {
	file, err := os.Open(name)
	if err != nil {
		return ""
	}
	defer file.Close()

	text, _ := io.ReadAll(io.LimitReader(file, 256<<10))
	return string(text)
}
