//go:build linux

package nodes

import (
	"fmt"
	"strings"

	"minato/internal/cluster/nodes/ruleeval"
)

// isFirewalld reports whether a table is firewalld's, including the temporary one during a reload.
func isFirewalld(table string) bool { return table == "firewalld" || table == "firewalld_policy_drop" }

// firewallCmd returns commands that change firewalld's permanent configuration and reload it. Runtime changes would be
// lost at the next reload, and newer versions of firewalld do not let other programs write their table.
func firewallCmd(changes ...string) (cmds string) {
	for _, change := range changes {
		cmds += "firewall-cmd --permanent " + change + "; "
	}
	return cmds + "firewall-cmd --reload"
}

// firewalldOpenCommands returns the commands that let cluster traffic through firewalld, in all IP families. Service
// traffic to a Host node needs no command, because firewalld accepts DNATed connections anyway.
func firewalldOpenCommands(c Config) string {
	link := HostLinkName(c.Name)
	trust := "--zone=trusted"
	if c.usesHostNode() {
		for _, f := range c.Families {
			trust += " --add-source=" + f.PodCIDR.String()
		}
		return firewallCmd(trust)
	}

	changes := []string{trust + " --add-interface=" + link}
	if c.LANAccess { // firewalld forwards between zones only if a policy allows it
		policy := "--policy=" + link
		rules := ""
		for _, f := range c.Families {
			family := "ipv4"
			if f.isIPv6() {
				family = "ipv6"
			}
			rules += fmt.Sprintf(" --add-rich-rule='rule family=%s destination address=%s accept'", family, f.NodeCIDR)
		}
		// Create the policy only if it is missing, so that the commands can run twice. firewall-cmd accepts only one kind of
		// change per call.
		create := "--path-policy=" + link + " >/dev/null 2>&1 || firewall-cmd --permanent --new-policy=" + link
		changes = append(changes, create, policy+" --add-ingress-zone=ANY", policy+" --add-egress-zone=trusted",
			policy+rules)
	}
	return firewallCmd(changes...)
}

// firewalldZoneFlag returns the --zone flag for firewall-cmd, taking the zone from the names of the chains that a
// packet has traversed. It returns "", meaning the default zone, unless exactly one zone appears.
func firewalldZoneFlag(passed map[string]ruleeval.Outcome) (flag string) {
	for chain := range passed {
		rest, incoming := strings.CutPrefix(chain, "filter_IN_")
		if zone, allows := strings.CutSuffix(rest, "_allow"); incoming && allows && !strings.HasPrefix(zone, "policy_") {
			if flag != "" {
				return ""
			}
			flag = "--zone=" + zone + " "
		}
	}
	return flag
}
