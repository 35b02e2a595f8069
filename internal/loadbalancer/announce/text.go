package announce

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"

	"minato/internal/model"
)

// WriteText prints the plan: one line for each address, with the reason for every node that does not announce it.
func (p *Plan) WriteText(w io.Writer) error { return WriteText(w, p.Announcements()) }

// WriteText prints some announcements as a table. The addresses of BGP have a second table, and an address that uses
// both ways is in both.
func WriteText(w io.Writer, list []*Announcement) error {
	t := tabwriter.NewWriter(w, 0, 0, 3, ' ', 0)
	onLAN := slices.DeleteFunc(slices.Clone(list), func(a *Announcement) bool { return a.UsesBGP() && !a.UsesLayer2() })
	routed := slices.DeleteFunc(slices.Clone(list), func(a *Announcement) bool { return !a.UsesBGP() })
	if len(onLAN) > 0 || len(routed) == 0 {
		fmt.Fprintln(t, "ADDRESS\tNODE\tPOOL\tSERVICES\tNOT BY")
	}

	for _, a := range onLAN {
		node := cmp.Or(a.Node, "<none>")
		notBy := formatSkippedNodes(a.SkippedNodes())
		if a.Interfaces != nil {
			node += " (" + strings.Join(a.Interfaces, ",") + ")"
		}
		if a.Reason != 0 {
			notBy = "any node: " + a.Reason.String()
		}
		a.writeRow(t, node, notBy)
	}

	if len(onLAN) > 0 && len(routed) > 0 {
		fmt.Fprintln(t)
	}
	if len(routed) > 0 {
		fmt.Fprintln(t, "ADDRESS\tADVERTISED BY BGP\tPOOL\tSERVICES\tNOT BY")
	}

	for _, a := range routed {
		entries, leftOut := a.BGPAdvertisers()
		a.writeRow(t, cmp.Or(formatAdvertisers(entries), "<none>"), formatSkippedNodes(leftOut))
	}
	return t.Flush()
}

func (a *Announcement) writeRow(w io.Writer, announcers, skipped string) {
	services := model.Strings(a.Services)
	fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\n", a.Addr, announcers, cmp.Or(a.Pool, "-"), strings.Join(services, ","), skipped)
}

// formatAdvertisers lists the nodes that have the same peers together, as in "node1,node2 to left; node3 to right".
func formatAdvertisers(entries []BGPAdvertiser) string {
	var groups []string
	nodes := map[string][]string{}
	for _, e := range entries {
		peers := strings.Join(e.Peers, ",")
		if e.Draining {
			peers += " (draining)"
		}
		if nodes[peers] == nil {
			groups = append(groups, peers)
		}
		nodes[peers] = append(nodes[peers], e.Node)
	}

	for i, peers := range groups {
		groups[i] = strings.Join(nodes[peers], ",") + " to " + peers
	}
	return strings.Join(groups, "; ")
}

func formatSkippedNodes(leftOut []SkippedNode) string {
	return strings.Join(model.Strings(leftOut), "; ")
}
