//go:build linux

package doctor

import (
	"context"
	"errors"
	"io/fs"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

var (
	minatoTablePattern = regexp.MustCompile(`(?m)^\s*table\s+(ip6?\s+minato(?:-\S+)?)\s*\{`)
	includePattern     = regexp.MustCompile(`(?m)^\s*include\s+"([^"]+)"`)
)

// SaveFirewallCommand is a shell command that prints the nftables ruleset without minato's tables, and without minato's
// rules in the iptables tables.
const SaveFirewallCommand = `nft list ruleset | sed -E '/^table ip6? minato(-.*)? \{/,/^\}/d' | ` +
	`sed -E '/chain MINATO-/,/^\t\}/d; /jump MINATO-|comment "minato /d'`

// CheckSavedNFTables warns if the nftables files that are loaded at boot, or the files that they include, contain
// copies of minato's tables.
func CheckSavedNFTables(_ context.Context, s System, _ Options) (Finding, error) {
	const maxFiles = 1000
	var problems []string
	files := []string{"/etc/nftables.conf", "/etc/sysconfig/nftables.conf", "/etc/nftables.nft"}
	// files grows during the loop, as include statements are found. A missing file counts as empty.
	for i := 0; i < min(len(files), maxFiles); i++ {
		text, err := s.ReadFile(files[i])
		if errors.Is(err, fs.ErrPermission) {
			return Finding{}, err
		}

		var tables []string
		for _, m := range minatoTablePattern.FindAllSubmatch(text, -1) {
			tables = append(tables, string(m[1]))
		}
		if len(tables) > 0 {
			problems = append(problems, files[i]+" has a copy of table "+strings.Join(tables, ", "))
		}

		for _, m := range includePattern.FindAllSubmatch(text, -1) {
			pattern := string(m[1])
			if !filepath.IsAbs(pattern) {
				pattern = "/etc/" + pattern
			}
			matches, _ := filepath.Glob(pattern) // nft rejects a malformed pattern too
			unseen := slices.DeleteFunc(matches, func(f string) bool { return slices.Contains(files, f) })
			files = append(files, unseen...)
		}
	}

	if len(problems) == 0 {
		return okFinding("the saved firewall rules contain none of minato's tables")
	}

	return warnFinding("delete these tables from the file, or save it again from: "+SaveFirewallCommand,
		"%s; with some tables of minato, the machine boots without its firewall", strings.Join(problems, "; "))
}
