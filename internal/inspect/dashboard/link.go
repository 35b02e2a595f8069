package dashboard

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"minato/internal/inspect/explain"
	"minato/internal/model"
	"minato/internal/text/plural"
)

// linkKey identifies the connections from one workload to one port.
type linkKey struct {
	from model.ObjectRef
	// to is the destination Service. For a denied connection to an address outside any Service, it is the workload at that
	// address.
	to       model.ObjectRef
	port     uint16 // a NodePort, or a port of the destination
	protocol string
	// isOutsideDenial keeps the denied clients from outside apart from the admitted ones, whose failures are problems.
	isOutsideDenial bool
}

// link summarizes the connections from one workload to one port.
type link struct {
	linkKey
	history
	sampleSource string         // source of a sample connection, preferably a failing one
	sampleDest   netip.AddrPort // destination of the sample connection
	sampleFails  bool
	isExternal   bool      // sampleDest is not a ClusterIP
	seenAt       time.Time // when a listing last had such a connection
	diagnosis    diagnosis

	// activeSource is a pod that had a new or open connection at activeAt. It is empty once that pod is gone.
	activeSource string
	activeAt     time.Time

	// These count what that listing had.
	connectionCount int // open connections
	newConnections  int
	newlyUnanswered int
	deniedPackets   uint64 // since the node began to deny them
	hasRecentDenial bool   // one of those packets came in the last seconds
}

// diagnosis says why the connections of a link fail.
type diagnosis struct {
	at         time.Time // when explain was last asked
	isDenied   bool      // by a NetworkPolicy, as the node has reported or explain predicts
	cause, fix string    // empty if explain knows no cause
	yaml       string    // the NetworkPolicies that fix suggests
}

// continueFrom takes over the history of the link in the previous listing, which may be nil, and adds this listing.
func (l *link) continueFrom(old *link, now time.Time, span time.Duration) {
	var deniedBefore uint64
	if old != nil {
		deniedBefore = old.deniedPackets
	}
	if old != nil && span > 0 {
		l.history = old.history
		l.diagnosis = old.diagnosis
	}
	if l.activeSource != "" {
		l.activeAt = now
	} else if old != nil {
		l.activeSource = old.activeSource
		l.activeAt = old.activeAt
	}
	if !l.hasFailures() {
		l.diagnosis = diagnosis{}
	}

	s := sample{at: now, span: span, failures: l.newlyUnanswered}
	if span > 0 { // the connections of a first listing may have any age
		s.attempts = l.newConnections
	}

	// A denied connection may also be listed as unanswered, so do not add the two.
	if l.deniedPackets > deniedBefore && l.hasRecentDenial {
		s.failures = int(l.deniedPackets - deniedBefore)
		if span == 0 { // only the time of the last packet is known
			s.failures = 1
		}
		l.diagnosis.isDenied = true
	}
	l.record(s)
}

// applyExplanation records what explain says about the sample connection. It reports whether the link was denied and is
// allowed now. Its failures are forgotten in that case.
func (l *link) applyExplanation(r explain.Result, now time.Time) (resolved bool) {
	policies := cmp.Or(r.NetworkPolicies, new(explain.PolicyReport))
	decisions := policies.Decisions
	notAllowed := func(d explain.PolicyDecision) bool { return d.Verdict != explain.PolicyAllowed }
	isAllowed := r.Verdict == explain.Delivered && !slices.ContainsFunc(decisions, notAllowed)
	if l.diagnosis.isDenied && isAllowed && l.lastFailure != now {
		l.forgetFailures()
		l.diagnosis = diagnosis{}
		return true
	}

	// The failures outlast their cause for a while, so keep the last one that explain has found.
	if r.Fails() {
		l.diagnosis.cause = r.Cause
		l.diagnosis.fix = r.Fix
		l.diagnosis.yaml = policies.SuggestedYAML
	}

	// A link from outside has many clients, and policies may deny only some of them.
	isDenied := func(d explain.PolicyDecision) bool { return d.Verdict == explain.PolicyDenied }
	staysDenied := l.diagnosis.isDenied && (l.from.Kind != kindOutside || l.isOutsideDenial)
	l.diagnosis.isDenied = staysDenied || slices.ContainsFunc(decisions, isDenied)
	return false
}

// isIntendedRefusal reports whether NetworkPolicies deny clients from outside, as they are meant to.
func (l link) isIntendedRefusal() bool { return l.diagnosis.isDenied && l.from.Kind == kindOutside }

func (l link) outcome() Outcome {
	switch {
	case l.isIntendedRefusal():
		return Passes
	case l.diagnosis.isDenied && l.from.Kind == kindNodes && l.hasFailures():
		return Doubtful // after SNAT, a client from outside has a node's address
	case l.diagnosis.isDenied:
		return l.strictOutcome()
	case l.isProblem:
		return Fails
	}
	return Passes
}

// problem describes the failures of a link whose outcome is not Passes.
func (l link) problem() Problem {
	p := Problem{
		ID:      "unanswered",
		Outcome: l.outcome(),
		Cause:   "connections get no answer",
		Fix:     "check that the backend's pods and nodes respond, and that no firewall drops the packets",
		YAML:    l.diagnosis.yaml,
		Since:   l.since(),
	}
	if l.diagnosis.isDenied {
		p.ID = "denied " + l.from.String() // each client may need another fix
		p.Cause = "a NetworkPolicy denies it"
		p.Fix = "allow the client in a NetworkPolicy"
	}

	p.ID = fmt.Sprintf("%s %d/%s", p.ID, l.port, l.protocol)
	p.reason = p.Cause
	p.Cause = cmp.Or(l.diagnosis.cause, p.Cause)
	p.Fix = cmp.Or(l.diagnosis.fix, p.Fix)
	return p
}

func (l link) describeFailures() string {
	attempts, failures := l.totalsOfRun()
	if l.deniedPackets > 0 {
		return plural.Count(failures, "recent packet") + " denied" + l.describeLull()
	}

	connections := plural.Count(max(attempts, failures), "connection")
	return fmt.Sprintf("%d of the last %s got no answer%s", failures, connections, l.describeLull())
}
