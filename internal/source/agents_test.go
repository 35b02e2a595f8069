package source_test

import (
	"fmt"
	"slices"
	"testing"

	discoveryv1 "k8s.io/api/discovery/v1"

	"minato/internal/model"
	"minato/internal/source"
)

// agentPod is an endpoint of the agents' Service, with the conditions that the EndpointSlice controller gives it.
func agentPod(node string, serving, terminating bool) discoveryv1.Endpoint {
	return discoveryv1.Endpoint{Addresses: []string{"192.0.2.1"}, NodeName: &node,
		Conditions: discoveryv1.EndpointConditions{Ready: new(serving && !terminating),
			Serving: &serving, Terminating: &terminating}}
}

// withAgents returns a Builder that has the agents' Service, and a function that sets one of its slices.
func withAgents(t *testing.T) (*source.Builder, func(name string, pods ...discoveryv1.Endpoint)) {
	b := complete(source.ConvertService(newService("minato-agent", "None", "")))
	b.Update(func(b *source.Batch) { b.Restrictions.AgentService = web("minato-agent") })
	return b, func(name string, pods ...discoveryv1.Endpoint) {
		o := newSlice(name, "minato-agent")
		o.Endpoints = pods
		b.Update(func(b *source.Batch) { b.EndpointSlices.Set(slice(t, o)) })
	}
}

func TestTheAgentsServiceSaysWhichNodesHaveALiveAgent(t *testing.T) {
	b, set := withAgents(t)
	want := func(when string, lacking ...string) {
		t.Helper()
		got := slices.DeleteFunc([]string{"a", "b", "c"}, func(n string) bool { return !b.Current().LacksAgent(n) })
		if !slices.Equal(got, lacking) {
			t.Errorf("%s: %v have no agent, want %v", when, got, lacking)
		}
	}
	want("without slices")
	set("1", agentPod("a", false, false))
	want("while no agent is ready")
	set("1", agentPod("a", true, false), agentPod("b", true, false), agentPod("c", false, false))
	want("with one that is not ready", "c")

	before := b.Current()
	for i, step := range []func(){
		func() { set("2", agentPod("b", false, false)) },
		func() { set("1", agentPod("a", true, false), agentPod("b", true, true)) }, // overtakes the next one
		func() { set("2", agentPod("b", true, false)) },
		func() { set("1", agentPod("a", true, false), agentPod("b", false, true)) },
		func() { set("1", agentPod("a", true, false)) },
	} {
		if step(); len(model.Diff(before, b.Current()).Agents) > 0 {
			t.Errorf("step %d of a rolling update changes the live agents", i)
		}
	}
	set("2", agentPod("b", false, true))
	want("after an agent has ended", "b", "c")
	b.Update(func(b *source.Batch) { b.Services.Delete(web("minato-agent")) })
	want("without the Service")
}

func TestAFewLiveAgentsStandForElection(t *testing.T) {
	if model.EmptySnapshot().IsLeaderCandidate("node0") {
		t.Error("an agent stands before it has read the cluster")
	}
	b, set := withAgents(t)
	var nodes []string
	for i := range 200 {
		nodes = append(nodes, fmt.Sprint("node", i))
	}
	standing := func(live []string) []string {
		var pods []discoveryv1.Endpoint
		for _, n := range live {
			pods = append(pods, agentPod(n, true, false))
		}
		set("1", pods...)
		return slices.DeleteFunc(slices.Clone(nodes), func(n string) bool { return !b.Current().IsLeaderCandidate(n) })
	}
	if got := standing(nil); len(got) != len(nodes) {
		t.Errorf("%d stand while the live agents are not known", len(got))
	}
	if got := standing(nodes[:2]); !slices.Equal(got, nodes[:2]) {
		t.Errorf("of two agents, %v stand", got)
	}
	first := standing(nodes)
	if len(first) != 5 {
		t.Fatalf("%v stand, want five", first)
	}
	second := standing(slices.DeleteFunc(slices.Clone(nodes), func(n string) bool { return n == first[0] }))
	stayed := slices.DeleteFunc(slices.Clone(second), func(n string) bool { return !slices.Contains(first, n) })
	if len(second) != 5 || !slices.Equal(stayed, first[1:]) {
		t.Errorf("%v stood, and without the first one %v stand", first, second)
	}
}

func TestOnOneMachineOnlyItsOwnNodesHaveAnAgent(t *testing.T) {
	b := complete()
	b.Update(func(b *source.Batch) { b.Restrictions.AgentNodes = []string{"a", "b"} })
	if s := b.Current(); s.LacksAgent("a") || s.LacksAgent("b") || !s.LacksAgent("simulated") {
		t.Errorf("without an agent: a %v, b %v, simulated %v", s.LacksAgent("a"), s.LacksAgent("b"),
			s.LacksAgent("simulated"))
	}
}
