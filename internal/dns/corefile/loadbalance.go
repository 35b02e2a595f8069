package corefile

import "strings"

var loadbalancePlugin = plugin{
	name:  "loadbalance",
	parse: (*parser).parseLoadbalance,
	doc:   "without options",
}

// parseLoadbalance shuffles the addresses in answers. Those of the cluster's names always rotate.
func (r *parser) parseLoadbalance(l *line) error {
	if args := strings.Join(l.words[1:], " "); (args != "" && args != "round_robin") || len(l.block) > 0 {
		r.warn(l, "the options of loadbalance are not supported, so they have no effect")
	}
	r.currentBlock().Shuffle = true
	return nil
}
