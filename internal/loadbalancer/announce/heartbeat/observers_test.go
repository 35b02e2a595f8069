//go:build linux

package heartbeat

import (
	"fmt"
	"net/netip"
	"reflect"
	"testing"

	"minato/internal/loadbalancer/announce/heartbeat/observer"
	"minato/internal/model"
)

func TestMessagesForObserversAreParsed(t *testing.T) {
	vote := observer.Vote{Node: 1 << 8, Finding: observer.Silent}
	for _, tt := range []struct {
		m  observer.Message
		ok bool
	}{
		{observer.Message{Kind: observer.Ping, Heard: true}, true},
		{observer.Message{Kind: observer.Ping, Listed: true}, true},
		{observer.Message{Kind: observer.Report, Votes: []observer.Vote{vote, vote}}, true},
		{observer.Message{Kind: observer.Report, Votes: make([]observer.Vote, observer.MaxSubjects+1)}, false},
		{observer.Message{Kind: observer.Goodbye + 1}, false},
	} {
		want := message{senderSessionID: 1, sequenceNumber: 2, senderName: "a", observer: tt.m}
		got, ok := parseMessage(want.marshalSigned(newSigner(key)))
		if ok != tt.ok || (ok && !reflect.DeepEqual(got, want)) {
			t.Errorf("%+v is read as %+v (%t)", want, got, ok)
		}
	}
}

// noVerdicts is a VerdictStore with an empty Lease.
type noVerdicts struct{}

func (noVerdicts) Read() observer.Input     { return observer.Input{} }
func (noVerdicts) Submit(observer.Decision) {}
func (noVerdicts) Clear()                   {}

// The cluster has grown past the limit, and only b has noticed.
func TestAnAgentWithObserversAnswersAnAgentWithout(t *testing.T) {
	nsA, nsB, all := twoNodes(t)
	large := model.EmptySnapshot().Edit(func(e *model.Editor) {
		e.SetNode(&model.Node{Name: "a", Addrs: []netip.Addr{all[0].Addr}})
		for i := range model.MaxHeartbeatNodes {
			e.SetNode(&model.Node{Name: fmt.Sprint("node", i)})
		}
	})

	b := New(Config{Self: all[1], Key: key, Netns: nsB, Members: func() []Member { return nil },
		Snapshot: func() *model.Snapshot { return large }, Verdicts: noVerdicts{}})
	done := make(chan error, 1)
	go func() { done <- b.Run(t.Context()) }()
	t.Cleanup(func() {
		if err := <-done; err != nil {
			t.Error(err)
		}
	})

	listenTo(t, nsA, all[0], all, Member{}).eventually(t, "b", model.PeerHealthy)
}
