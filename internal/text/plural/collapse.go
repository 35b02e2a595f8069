package plural

import (
	"fmt"
	"strings"
)

// CollapseSimilar shortens a list of messages. If three or more end in the same reason, it keeps only the first, and
// appends how many more there are.
func CollapseSimilar(lines []string) (folded []string) {
	count := map[string]int{}
	shown := map[string]bool{}
	for _, line := range lines {
		count[trailingReason(line)]++
	}

	for _, line := range lines {
		switch reason := trailingReason(line); {
		case count[reason] < 3:
			folded = append(folded, line)
		case !shown[reason]:
			folded = append(folded, fmt.Sprint(line, "; the same for ", count[reason]-1, " more"))
			shown[reason] = true
		}
	}
	return folded
}

// trailingReason strips prefixes such as "Ingress web: " from a message, as long as at least four words remain.
func trailingReason(line string) string {
	for {
		_, rest, found := strings.Cut(line, ": ")
		if !found || strings.Count(rest, " ") < 3 {
			return line
		}
		line = rest
	}
}
