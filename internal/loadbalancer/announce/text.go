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

// WriteText prints announcements as two tables, one for the LAN and one for BGP. An address that is announced in both
// ways appears in both tables.
func WriteText(w io.Writer, list []*Announcement) error {
	onLAN := slices.DeleteFunc(slices.Clone(list), func(a *Announcement) bool { return a.UsesBGP() && !a.UsesLayer2() })
	overBGP := slices.DeleteFunc(slices.Clone(list), func(a *Announcement) bool { return !a.UsesBGP() })
	table := tabwriter.NewWriter(w, 0, 0, 3, ' ', 0)

	// If there are no announcements at all, print just the header of the LAN table.
	if len(onLAN) > 0 || len(overBGP) == 0 {
		fmt.Fprintln(table, "ADDRESS\tNODE\tPOOL\tSERVICES\tOTHER NODES")
	}
	for _, a := range onLAN {
		node := cmp.Or(a.Node, "<none>")
		if a.Interfaces != nil {
			node += " (" + strings.Join(a.Interfaces, ",") + ")"
		}
		skipped := formatSkippedNodes(a.SkippedNodes())
		if a.Reason != 0 {
			skipped = "any node: " + a.Reason.String()
		}
		a.writeRow(table, node, skipped)
	}

	if len(onLAN) > 0 && len(overBGP) > 0 {
		fmt.Fprintln(table)
	}

	if len(overBGP) > 0 {
		fmt.Fprintln(table, "ADDRESS\tADVERTISED BY BGP\tPOOL\tSERVICES\tOTHER NODES")
	}
	for _, a := range overBGP {
		advertisers, skipped := a.BGPAdvertisers()
		nodes := cmp.Or(formatAdvertisers(advertisers), "<none>")
		a.writeRow(table, nodes, formatSkippedNodes(skipped))
	}
	return table.Flush()
}

func (a *Announcement) writeRow(w io.Writer, announcers, skipped string) {
	services := strings.Join(model.Strings(a.Services), ",")
	fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\n", a.Addr, announcers, cmp.Or(a.Pool, "-"), services, skipped)
}

// formatAdvertisers lists the nodes, grouped by their BGP peers, as in "node1,node2 to router-a; node3 to router-b".
func formatAdvertisers(advertisers []BGPAdvertiser) string {
	var groups []string // the distinct peer lists, in order of appearance
	nodesByPeers := map[string][]string{}
	for _, advertiser := range advertisers {
		peers := strings.Join(advertiser.Peers, ",")
		if advertiser.Draining {
			peers += " (draining)"
		}
		if nodesByPeers[peers] == nil {
			groups = append(groups, peers)
		}
		nodesByPeers[peers] = append(nodesByPeers[peers], advertiser.Node)
	}

	for i, peers := range groups {
		groups[i] = strings.Join(nodesByPeers[peers], ",") + " to " + peers
	}
	return strings.Join(groups, "; ")
}

func formatSkippedNodes(skipped []SkippedNode) string {
	return strings.Join(model.Strings(skipped), "; ")
}
