package corefile

import "strings"

var loadbalancePlugin = plugin{
	name:  "loadbalance",
	parse: (*parser).parseLoadbalance,
	doc:   "without options",
}

// parseLoadbalance enables the shuffling of addresses in answers. The addresses of cluster names rotate even without
// it.
func (p *parser) parseLoadbalance(l *line) error {
	args := strings.Join(l.words[1:], " ")
	if (args != "" && args != "round_robin") || len(l.block) > 0 {
		p.warn(l, "the options of loadbalance are not supported, so they have no effect")
	}
	p.currentBlock().ShuffleAddrs = true
	return nil
}
