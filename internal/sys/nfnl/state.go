package nfnl

// This file is built on every system, because the client reads these states in the output of agents.

// The values of Flow.State for TCP that callers test for.
const (
	StateSYNSent     = "syn sent" // not answered yet
	StateEstablished = "established"
)

// IsClosedState reports whether both ends have closed a TCP flow with this state, or one has reset it.
func IsClosedState(state string) bool {
	return state == "last ack" || state == "time wait" || state == "close"
}

// The values of Flow.State for protocols without connection state, such as UDP.
const (
	StateUnreplied = "unreplied"
	StateReplied   = "replied"
)
