package deadnodes

import (
	"encoding/json"
	"maps"
	"slices"

	"minato/internal/liveness/observer"
)

// maxRosterLen leaves room for the verdicts: the API limits the annotations of an object to 256 KiB.
const maxRosterLen = 192 << 10

// storedRoster is the content of RosterAnnotation.
type storedRoster struct {
	Default     observer.Profile `json:"default"`
	Exceptions  []storedGroup    `json:"exceptions,omitempty"`
	Provisional bool             `json:"provisional,omitempty"`
}

type storedGroup struct {
	observer.Profile
	Nodes []string `json:"nodes"`
}

// encodeRoster returns "" for a Roster that is nil, or too large.
func encodeRoster(roster *observer.Roster) string {
	if roster == nil {
		return ""
	}

	stored := storedRoster{Default: roster.Default, Provisional: roster.IsProvisional}
	for _, node := range slices.Sorted(maps.Keys(roster.Exceptions)) {
		profile := roster.Exceptions[node]
		i := slices.IndexFunc(stored.Exceptions, func(g storedGroup) bool { return g.Profile == profile })
		if i < 0 {
			i = len(stored.Exceptions)
			stored.Exceptions = append(stored.Exceptions, storedGroup{Profile: profile})
		}
		stored.Exceptions[i].Nodes = append(stored.Exceptions[i].Nodes, node)
	}

	encoded, _ := json.Marshal(stored) // cannot fail for these types
	if len(encoded) > maxRosterLen {
		return ""
	}
	return string(encoded)
}

// decodeRoster returns nil for an empty or malformed annotation.
func decodeRoster(text string) *observer.Roster {
	var stored storedRoster
	if err := json.Unmarshal([]byte(text), &stored); err != nil {
		return nil
	}

	roster := &observer.Roster{
		Default:       stored.Default,
		Exceptions:    map[string]observer.Profile{},
		IsProvisional: stored.Provisional,
	}
	for _, group := range stored.Exceptions {
		for _, node := range group.Nodes {
			roster.Exceptions[node] = group.Profile
		}
	}
	return roster
}
