package explain

import (
	"cmp"
	"fmt"

	"minato/internal/model"
	"minato/internal/text/plural"
)

// The steps of a connection at which NetworkPolicies apply.
const (
	StepDNS        = "dns"
	StepConnection = "connection"
	StepProxy      = "proxy"
)

// PolicyReport holds the decisions of the NetworkPolicies that select the client or the backend.
type PolicyReport struct {
	Enforced      bool             `json:"enforced"` // false: the decisions do not change the verdict
	Decisions     []PolicyDecision `json:"decisions"`
	SuggestedYAML string           `json:"allow,omitempty"` // NetworkPolicies that would allow the connection, as YAML
	// ServiceNeedingLocalPolicy names a Service that needs externalTrafficPolicy: Local in addition to the suggested
	// policies.
	ServiceNeedingLocalPolicy string `json:"localTrafficPolicy,omitempty"`
	// NextObstacle describes what would still block the connection after the suggested changes.
	NextObstacle string `json:"next,omitempty"`
	// NoFixReason says why no policy is suggested for a denied connection.
	NoFixReason string `json:"noFix,omitempty"`

	SuggestedPolicies []model.NetworkPolicy `json:"-"` // equivalent to SuggestedYAML
}

// The verdicts of a PolicyDecision.
const (
	PolicyAllowed = "allowed"
	PolicyDenied  = "denied"
	PolicyUnknown = "unknown"
)

// PolicyDecision is the NetworkPolicy verdict for one step of a connection in one direction.
type PolicyDecision struct {
	Step      string   `json:"step"`      // dns, connection or proxy
	Direction string   `json:"direction"` // egress or ingress
	From      string   `json:"from"`      // the source, as the policy engine sees it
	To        []string `json:"to"`
	Port      uint16   `json:"port"`
	PortName  string   `json:"portName,omitempty"` // set if the number is unknown
	Protocol  string   `json:"protocol"`
	Verdict   string   `json:"verdict"` // allowed, denied or unknown
	// Policies holds the policy that allows the connection, or else the policies that isolate the pod.
	Policies     []string `json:"policies"`
	PoliciesText string   `json:"-"`                // Policies with their kind, for use in a sentence
	Rules        []string `json:"rules,omitempty"`  // the rules of Policies, in words
	Doubts       []string `json:"doubts,omitempty"` // cases in which a policy engine may decide differently
	// DeniedPackets counts the matching packets that the kernel recently denied. It is only set under `minato up`.
	DeniedPackets uint64 `json:"deniedPackets,omitempty"`
}

// IsUnknown reports whether the decision depends on facts that are missing.
func (d PolicyDecision) IsUnknown() bool { return d.Verdict == PolicyUnknown }

func (d PolicyDecision) String() string {
	if d.DeniedPackets == 0 {
		return d.describe()
	}
	return d.describe() + "; the kernel has counted " + plural.Count(int(d.DeniedPackets), "such packet")
}

func (d PolicyDecision) describe() string {
	to := d.To[0]
	if len(d.To) > 1 {
		to += fmt.Sprintf(" and %d more", len(d.To)-1)
	}

	port := cmp.Or(d.PortName, fmt.Sprint(d.Port))
	text := fmt.Sprintf("%s from %s to %s at %s/%s: ", d.Direction, d.From, to, port, d.Protocol)
	policies := JoinFirstThree(d.Policies, ", ")
	allow := "allows"
	if len(d.Policies) > 1 {
		allow = "allow"
	}

	switch d.Verdict {
	case PolicyAllowed:
		return text + "allowed by " + policies
	case PolicyDenied:
		text += "denied by "
	default:
		text += "may be denied by "
	}

	if len(d.Rules) == 0 {
		return fmt.Sprintf("%s%s, which %s no %s", text, policies, allow, d.Direction)
	}
	return fmt.Sprintf("%s%s, which %s it only %s", text, policies, allow, JoinFirstThree(d.Rules, ", or "))
}
