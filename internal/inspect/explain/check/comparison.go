package check

// Comparison describes how a Report relates to an older checkout.
type Comparison struct {
	Path            string `json:"path"`
	IsEmpty         bool   `json:"empty,omitempty"` // the older checkout has none of the manifests
	NumOld          int    `json:"old"`             // findings that both checkouts have
	NumFixed        int    `json:"fixed"`           // findings and errors that only the older checkout has
	NumOldErrors    int    `json:"oldErrors"`
	NumOldUnchecked int    `json:"oldNotChecked"`
	Pairs           []Pair `json:"pairs,omitempty"`

	OldEntries     []Entry `json:"-"` // the entries that were left out because both checkouts have them
	NumEvaluations int     `json:"-"` // how many pairs of groups were evaluated to find Pairs
}

// Pair says that policies now treat the connections from each of From to each of To differently.
type Pair struct {
	Change PairChange `json:"change"`
	From   []string   `json:"from"` // workloads, as "KIND NAMESPACE/NAME"
	To     []string   `json:"to"`   // Service ports, as "NAMESPACE/NAME:PORT/PROTOCOL"
	Root   string     `json:"root,omitempty"`
}

// PairChange is the effect of a change on a Pair.
type PairChange string

// The values of PairChange.
const (
	PairLost        PairChange = "lost"
	PairMayBeLost   PairChange = "mayBeLost" // one of the two verdicts depends on facts that the files lack
	PairGained      PairChange = "gained"
	PairMayBeGained PairChange = "mayBeGained"
)
