//go:build linux

package nodes

import (
	"encoding/json"
	"strings"

	"golang.org/x/sys/unix"

	"minato/internal/sys/nfnl"
)

// People save their firewall with `nft list ruleset`, and so load a copy of the host's table at every boot, even after
// the cluster is gone. The copy must load, and must do nothing.

// savedCopyRule is the first rule in each chain of the host's table. It accepts packets whose length is not 0. In the
// live table it never matches, because an 8-byte constant spills into the register with the length and zeroes it. nft
// cannot print that overwrite, so in a saved copy the rule accepts every packet.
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

// isSavedCopy reports whether nft has loaded a table from a file.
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

// encodeSysctls encodes changes for a table's comment, as words of the form NAME:BEFORE:OURS. It omits those that do
// not fit. The first one, forwarding itself, always fits.
func encodeSysctls(before []sysctlChange) (comment string) {
	for _, s := range before {
		next := strings.TrimSpace(comment + " " + s.Name + ":" + s.Before + ":" + s.Ours)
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
