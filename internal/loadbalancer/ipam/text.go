package ipam

import (
	"fmt"
	"io"
	"strings"
	"text/tabwriter"

	"minato/internal/model"
)

// WriteText prints the plan as a table with one line per Service, followed by the warnings.
func (p *Plan) WriteText(w io.Writer) error {
	table := tabwriter.NewWriter(w, 0, 0, 3, ' ', 0)
	fmt.Fprintln(table, "SERVICE\tADDRESSES\tPOOL\tREMARK")
	for _, d := range p.Decisions {
		addrs := strings.Join(model.Strings(d.Addrs), ",")
		pool := d.Pool
		state := "kept"
		if addrs == "" {
			addrs = "<none>"
			pool = "-"
			state = ""
		} else if d.Changed() {
			state = "new"
		}

		var remarks []string
		for _, remark := range []string{state, d.ReleaseReason, d.Problem.String()} {
			if remark != "" {
				remarks = append(remarks, remark)
			}
		}
		fmt.Fprintf(table, "%s\t%s\t%s\t%s\n", d.Service, addrs, pool, strings.Join(remarks, "; "))
	}
	if err := table.Flush(); err != nil {
		return err
	}

	for _, warning := range p.Warnings {
		if _, err := fmt.Fprintf(w, "warning: %s\n", warning); err != nil {
			return err
		}
	}
	return nil
}
