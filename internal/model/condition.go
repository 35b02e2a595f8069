package model

import (
	"fmt"
	"slices"
)

// The types of conditions that several packages read.
const (
	Accepted     = "Accepted"
	ResolvedRefs = "ResolvedRefs"
	Programmed   = "Programmed"
)

// Condition is a condition of the Gateway API, without its time.
type Condition struct {
	Type            string
	True            bool // false also for Unknown
	Reason, Message string
	Generation      int64 // observedGeneration
}

// String returns a text such as "Accepted=False (NoMatchingParent): there is no listener web".
func (c Condition) String() string {
	return fmt.Sprintf("%s=%s (%s): %s", c.Type, c.statusText(), c.Reason, c.Message)
}

func (c Condition) statusText() string {
	if c.True {
		return "True"
	}
	return "False"
}

// Conditions have at most one condition of each type.
type Conditions []Condition

// Get returns the condition of a type.
func (all Conditions) Get(kind string) (c Condition, ok bool) {
	if i := slices.IndexFunc(all, func(c Condition) bool { return c.Type == kind }); i >= 0 {
		return all[i], true
	}
	return c, false
}

// IsTrue reports whether the condition of a type exists and is true.
func (cs Conditions) IsTrue(kind string) bool {
	c, _ := cs.Get(kind)
	return c.True
}

// ReportedStatus is the status that an object of the Gateway API has, whoever has written it. No plan reads it: the
// status writer compares it with what it should be, and explain quotes it for other controllers.
type ReportedStatus struct {
	APIVersion string // in which the object was read
	Conditions Conditions
	Parents    []ReportedParent // of a route, or the ancestors of a policy
	Listeners  []ReportedListener

	Addresses            []string // of a Gateway
	AttachedListenerSets int      // the same
	Features             []string // of a class
	HasFinalizer         bool     // a class has the finalizer for its Gateways
}

// ReportedParent is the entry of one controller for one parent.
type ReportedParent struct {
	Ref        ParentRef
	Controller string
	Conditions Conditions
}

// ReportedListener is the status of a listener.
type ReportedListener struct {
	Name           string
	Kinds          []string
	AttachedRoutes int
	Conditions     Conditions
}
