//go:build linux

package nodes

import (
	"encoding/json"
	"strings"

	"golang.org/x/sys/unix"

	"minato/internal/sys/nfnl"
)

// Users who save their firewall with `nft list ruleset` also save minato's table, and reload it at every boot, even
// after the cluster is deleted. Such a saved copy must load without errors, and must have no effect.

// savedCopyRule returns a rule that disables its chain in a saved copy of the table, and does nothing in the live
// table. The rule accepts packets whose length is not 0. In the live table, an oversized constant zeroes the register
// that holds the length, so the rule never matches. nft omits that constant when it prints the rule.
func savedCopyRule(t nfnl.Table, chain string) nfnl.Rule {
	return nfnl.Rule{
		Family:  t.Family,
		Table:   t.Name,
		Chain:   chain,
		Comment: savedCopyComment,
		Exprs: exprs{
			nfnl.Meta(unix.NFT_META_LEN, nfnl.R(1)), nfnl.Immediate(nfnl.R(0), make([]byte, 8)),
			nfnl.Cmp(nfnl.NotEqual, nfnl.R(1), nfnl.NativeU32(0)), nfnl.ImmediateVerdict(nfnl.Verdict{Code: nfnl.Accept})},
	}
}

const savedCopyComment = "matches only in a saved copy of this table"

// isSavedCopy reports whether a table was loaded from a saved ruleset instead of written by minato.
func (s *nsHandle) isSavedCopy(t nfnl.Table) bool {
	rules, _ := s.nft.Rules(t.Family, t.Name, "forward") // if in doubt, treat the table as live
	return rulesAreFromSavedCopy(rules)
}

func rulesAreFromSavedCopy(rules []nfnl.Rule) bool {
	return len(rules) > 0 && rules[0].Comment == savedCopyComment &&
		len(rules[0].Exprs) < len(savedCopyRule(nfnl.Table{}, "").Exprs)
}

// maxCommentLen is the longest comment that nft reads.
const maxCommentLen = 128

// encodeSysctls encodes sysctl changes as a table comment, such as "net/ipv4/ip_forward:0:1" (name, old value, new
// value). It omits changes that exceed maxCommentLen; the first one, the forwarding switch, always fits.
func encodeSysctls(before []sysctlChange) (comment string) {
	for _, s := range before {
		next := strings.TrimSpace(comment + " " + s.Name + ":" + s.Before + ":" + s.AppliedValue)
		if len(next) <= maxCommentLen && !strings.Contains(next, `"`) {
			comment = next
		}
	}
	return comment
}

// decodeSysctls reverses encodeSysctls, and reads the JSON of older releases. It returns nil for any other comment.
func decodeSysctls(comment string) (before []sysctlChange) {
	if json.Unmarshal([]byte(comment), &before) == nil {
		return before
	}
	for word := range strings.FieldsSeq(comment) {
		parts := strings.Split(word, ":")
		if len(parts) != 3 || !strings.HasPrefix(word, "net/") {
			return nil
		}
		before = append(before, sysctlChange{parts[0], parts[1], parts[2]})
	}
	return before
}
