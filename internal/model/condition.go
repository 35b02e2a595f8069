package model

import (
	"fmt"
	"slices"
)

// The Gateway API condition types that several packages use.
const (
	Accepted     = "Accepted"
	ResolvedRefs = "ResolvedRefs"
	Programmed   = "Programmed"
)

// Condition is a Gateway API status condition without its lastTransitionTime.
type Condition struct {
	Type            string
	True            bool // false if the status is "False" or "Unknown"
	Reason, Message string
	Generation      int64 // observedGeneration
}

// String formats the condition, for example "Accepted=False (NoMatchingParent): there is no listener web".
func (c Condition) String() string {
	return fmt.Sprintf("%s=%s (%s): %s", c.Type, c.statusText(), c.Reason, c.Message)
}

func (c Condition) statusText() string {
	if c.True {
		return "True"
	}
	return "False"
}

// Conditions is a list with at most one condition of each type.
type Conditions []Condition

// Get returns the condition of the given type, and reports whether it exists.
func (cs Conditions) Get(conditionType string) (Condition, bool) {
	i := slices.IndexFunc(cs, func(c Condition) bool { return c.Type == conditionType })
	if i < 0 {
		return Condition{}, false
	}
	return cs[i], true
}

// IsTrue reports whether the condition of the given type exists and is true.
func (cs Conditions) IsTrue(conditionType string) bool {
	c, _ := cs.Get(conditionType)
	return c.True
}

// ReportedStatus is the status that a Gateway API object currently has in the API, from any controller. It never
// affects routing. minato reads it only to see whether it needs an update, and to show it in `minato explain`.
type ReportedStatus struct {
	APIVersion string // the version in which the object was read
	Conditions Conditions
	Parents    []ReportedParent // a route's parents, or a policy's ancestors
	Listeners  []ReportedListener

	Addresses            []string // Gateways only
	AttachedListenerSets int      // Gateways only
	Features             []string // GatewayClasses only
	HasFinalizer         bool     // the GatewayClass has the finalizer that protects it while Gateways use it
}

// ReportedParent is the status that one controller has written for one parent of a route.
type ReportedParent struct {
	Ref        ParentRef
	Controller string
	Conditions Conditions
}

// ReportedListener is the current status of a listener in the API.
type ReportedListener struct {
	Name           string
	Kinds          []string
	AttachedRoutes int
	Conditions     Conditions
}
