//go:build linux

package heartbeat

import (
	"fmt"
	"net/netip"
	"reflect"
	"slices"
	"sync"
	"testing"

	"minato/internal/liveness/observer"
	"minato/internal/model"
	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
)

func TestMessagesForObserversAreParsed(t *testing.T) {
	vote := observer.Vote{Node: 1 << 8, Finding: observer.Silent}
	for _, tt := range []struct {
		m  observer.Message
		ok bool
	}{
		{observer.Message{Kind: observer.Ping, Heard: true}, true},
		{observer.Message{Kind: observer.Ping, Listed: true}, true},
		{observer.Message{Kind: observer.Goodbye, Replaced: true}, true},
		{observer.Message{Kind: observer.Report, Votes: []observer.Vote{vote, vote}}, true},
		{observer.Message{Kind: observer.Report, Votes: make([]observer.Vote, observer.MaxSubjects+1)}, false},
		{observer.Message{Kind: observer.Hello, Profile: observer.Profile{SupportsDSR: true, Interfaces: "[]"}}, true},
		{observer.Message{Kind: observer.Hello + 1}, false},
	} {
		want := message{senderSessionID: 1, sequenceNumber: 2, senderName: "a", observer: tt.m}
		got, ok := parseMessage(want.marshalSigned(newSigner(key)))
		if ok != tt.ok || (ok && !reflect.DeepEqual(got, want)) {
			t.Errorf("%+v is read as %+v (%t)", want, got, ok)
		}
	}
}

// memoryLease is a VerdictStore that all agents of a test share.
type memoryLease struct {
	mu       sync.Mutex
	verdicts []observer.Verdict
	roster   *observer.Roster
}

func (l *memoryLease) Read() (in observer.Input, isSynced bool) {
	l.mu.Lock()
	defer l.mu.Unlock()

	listing := observer.Listing{}
	for _, v := range l.verdicts {
		listing[observer.IDOf(v.Node)] = observer.Entry{Node: v.Node, InForce: v.HasQuorum()}
	}
	return observer.Input{Listing: listing, Roster: l.roster}, true
}

func (l *memoryLease) Submit(d observer.Decision) {
	l.mu.Lock()
	defer l.mu.Unlock()

	isRemoved := func(v observer.Verdict) bool { return slices.Contains(d.Remove, observer.IDOf(v.Node)) }
	l.verdicts = append(slices.DeleteFunc(l.verdicts, isRemoved), d.Add...)
	if d.RosterUpdate.From == l.roster {
		l.roster = d.RosterUpdate.To
	}
}

func (l *memoryLease) Clear() {}

// largeCluster returns the configuration of an agent that uses observers. Only the members' Nodes are Ready.
func largeCluster(members ...Member) Config {
	snapshot := model.EmptySnapshot().Edit(func(e *model.Editor) {
		for _, m := range members {
			e.SetNode(&model.Node{Name: m.Name, Addrs: []netip.Addr{m.Addr}, Ready: true})
		}
		for i := range model.MaxSmallClusterNodes {
			e.SetNode(&model.Node{Name: fmt.Sprint("absent", i)})
		}
	})
	return Config{Key: key, HasSuccessor: func() bool { return true },
		Snapshot: func() *model.Snapshot { return snapshot }, Verdicts: &memoryLease{}}
}

// The cluster has grown past the limit, and only b has noticed.
func TestAnAgentWithObserversAnswersAnAgentWithout(t *testing.T) {
	nsA, nsB, all := twoNodes(t)
	cfg := largeCluster(all[0])
	cfg.Self, cfg.Netns = all[1], nsB
	listenWith(t, cfg)

	listenTo(t, nsA, all[0], all, Member{}).eventually(t, "b", model.PeerHealthy)
}

func TestObserversTellAPulledCableFromAHandover(t *testing.T) {
	nsA, nsB, all := twoNodes(t)
	for i := range 4 {
		m := member(fmt.Sprint("a", i), fmt.Sprint("192.0.2.", 10+i))
		netnstest.Run(t, nsA, "ip", "address", "add", m.Addr.String()+"/24", "dev", "eth0")
		all = append(all, m)
	}

	cfg := largeCluster(all...)
	agents := map[string]*ear{}
	for _, m := range all {
		cfg.Self, cfg.Netns = m, nsA
		if m.Name == "b" {
			cfg.Netns = nsB
		}
		agents[m.Name] = listenWith(t, cfg)
	}

	for _, agent := range agents {
		poll.Until(t, "the recorders are warm", agent.holdsBackNoVerdicts)
	}
	netnstest.Run(t, nsB, "ip", "link", "set", "eth0", "down")
	agents["a"].eventually(t, "b", model.PeerDead)

	netnstest.Run(t, nsB, "ip", "link", "set", "eth0", "up")
	poll.Until(t, "the verdict ends", func() bool {
		_, hasVerdict := agents["a"].state("b")
		return !hasVerdict
	})

	agents["b"].stop()
	poll.Until(t, "a recorder misses b's successor", func() bool {
		// Five of the six agents are recorders.
		return slices.Contains(agents["a"].Status().Unreachable, "b") ||
			slices.Contains(agents["a0"].Status().Unreachable, "b")
	})
}

func (e *ear) holdsBackNoVerdicts() bool {
	e.Heartbeat.mu.Lock()
	defer e.Heartbeat.mu.Unlock()
	return e.observation != nil && e.observation.decision.Roster != nil && e.observation.decision.Hold == ""
}
