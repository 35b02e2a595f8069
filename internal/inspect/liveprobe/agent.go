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

// RequestFlag is the flag of minato-agent whose value is an Order in JSON.
const RequestFlag = "probe-order"

// ProbeRequest is what minato's own image does in the place of a client. The image may be of another release than the
// command line, so fields are only ever added.
type ProbeRequest struct {
	Delay    time.Duration `json:"Delay"`
	Steps    *Steps        `json:"Steps"`    // may be nil
	Protocol string        `json:"Protocol"` // whose tables of sockets are wanted; may be empty
}

// ProbeResponse is the result of an Order.
type ProbeResponse struct {
	Observations
	Tables string `json:"Tables"` // see Prober.Sockets
}

// HandleRequest carries out an Order from this process, and writes the Reply.
func HandleRequest(ctx context.Context, text string, out io.Writer) error {
	var req ProbeRequest
	if err := json.Unmarshal([]byte(text), &req); err != nil {
		return fmt.Errorf("read the order: %w", err)
	}

	err := wake.Sleep(ctx, req.Delay)
	var resp ProbeResponse
	if req.Steps != nil && err == nil {
		resp.Observations, err = LocalProber{
			Notify:        func(string) {},
			Dial:          new(net.Dialer).DialContext,
			ResolverFiles: &ResolverFiles{ResolvConf: readFileHead("/etc/resolv.conf"), Hosts: readFileHead("/etc/hosts")},
		}.Run(ctx, *req.Steps)
	}

	if err != nil {
		return err
	}
	if req.Protocol == "tcp" || req.Protocol == "udp" {
		resp.Tables = readFileHead("/proc/net/"+req.Protocol) + "\n" + readFileHead("/proc/net/"+req.Protocol+"6")
	}
	return json.NewEncoder(out).Encode(resp)
}

// readFileHead returns the first part of a file; nothing if it cannot be read. TCP lists its listening sockets first.
func readFileHead(name string) string {
	file, err := os.Open(name)
	if err != nil {
		return ""
	}
	defer file.Close()
	text, _ := io.ReadAll(io.LimitReader(file, 256<<10))
	return string(text)
}
