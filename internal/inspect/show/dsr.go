package show

import (
	"cmp"
	"fmt"
	"io"
	"net/netip"
	"strings"
	"text/tabwriter"

	"minato/internal/inspect/explain"
	"minato/internal/loadbalancer/announce"
	"minato/internal/model"
)

// DSRPort describes how one node would spread a TCP port's connections over the nodes with direct server return. This
// affects clients only if that node is the one that announces the address.
type DSRPort struct {
	Port    uint16 `json:"port"`
	Service string `json:"service"`
	Node    string `json:"node"`
	explain.DSR
}

func dsrPorts(a *announce.Announcement, w World) (ports []DSRPort) {
	for _, s := range a.DSRServices() {
		for _, f := range s.Frontends {
			if f.Kind == model.LoadBalancer && f.Addr.Addr() == a.Addr && s.PortSupportsDSR(f) {
				ports = append(ports, DSRPort{
					Port:    f.Addr.Port(),
					Service: s.Name.String(),
					Node:    w.Snapshot.Node.Name,
					DSR:     w.DSR(f.Addr),
				})
			}
		}
	}
	return ports
}

// writeDSRPorts prints a table of the ports with direct server return. It prints nothing if there are none.
func writeDSRPorts(w io.Writer, rows []Announcement) error {
	t := tabwriter.NewWriter(w, 0, 0, 3, ' ', 0)
	// The header is printed together with the first row, so that an empty table prints nothing.
	header := "\nDIRECT SERVER RETURN\tSERVICE\tSEEN FROM\tSHARES\tOTHER NODES\n"
	for _, a := range rows {
		for _, p := range a.DSR {
			shares := strings.Join(model.Strings(p.Shares), ", ")
			excluded := strings.Join(model.Strings(p.Excluded), "; ")
			if shares == "" {
				shares = "plain Local"
				excluded = "all other nodes" + model.PrefixIfNotEmpty(": ", p.FallbackReason)
			}
			fmt.Fprintf(t, "%s%s\t%s\t%s\t%s\t%s\n", header, netip.AddrPortFrom(a.Address, p.Port), p.Service, p.Node,
				shares, cmp.Or(excluded, "-"))
			header = ""
		}
	}
	return t.Flush()
}
